pub use cias_election::master::life::Frozen; // shim
pub use cias_election::master::life::LIFE; // shim
pub use cias_election::master::life::Life; // shim
pub use cias_election::master::life::MOST; // shim
pub use cias_election::master::life::Pulse; // shim
pub use cias_election::master::life::WATCHDOG; // shim
