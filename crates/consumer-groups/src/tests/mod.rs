mod assignors;
mod budget;
mod classic;
mod classic_model;
mod comings;
#[cfg(feature = "tokio")]
mod driver;
mod expiry;
mod fences;
mod flapping;
mod golden;
mod heartbeats;
#[cfg(feature = "tokio")]
mod leadership;
mod limits;
#[cfg(feature = "tokio")]
mod member;
mod model;
mod office;
mod rounds;
mod rules;
mod sizes;
mod state;
mod world;
