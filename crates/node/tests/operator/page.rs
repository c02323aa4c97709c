//! The status page in headless Chromium.

#[path = "page/browser.rs"]
mod browser;
#[path = "page/tools.rs"]
mod tools;

pub(crate) use browser::Browser;
pub(crate) use tools::has_tool;
