mod assignors;
mod budget;
mod classic;
mod classic_model;
mod classic_rejoin;
mod classic_rounds;
#[cfg(feature = "tokio")]
mod driver;
mod expiry;
mod fencing;
mod flapping;
mod golden;
mod heartbeats;
#[cfg(feature = "tokio")]
mod leadership;
mod limits;
#[cfg(feature = "tokio")]
mod member;
mod migration;
mod migration_model;
mod model;
mod rules;
mod sizes;
#[cfg(feature = "tokio")]
mod stable_offsets;
mod state;
mod takeover;
mod transactions;
mod transactions_model;
mod viewers;
mod world;
