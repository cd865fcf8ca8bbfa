pub use cias_election::master::terms::Handling; // shim
pub use cias_election::master::terms::Hosted; // shim
pub use cias_election::master::terms::Terms; // shim
pub use cias_election::master::terms::automatic_restore_delay; // shim
pub use cias_election::master::terms::local_grace; // shim
