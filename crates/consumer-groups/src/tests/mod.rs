mod assignors;
mod classic;
mod classic_model;
mod comings;
#[cfg(feature = "tokio")]
mod driver;
mod expiry;
mod fences;
mod flapping;
mod golden;
mod limits;
mod model;
mod rules;
mod world;
