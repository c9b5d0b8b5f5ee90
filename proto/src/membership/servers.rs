//! Whether the server at an address is the member that a view lists.

pub mod address_check;
pub mod former_primary;
pub mod identity;
pub mod member_check;
pub mod placeholder;
pub mod proof;
