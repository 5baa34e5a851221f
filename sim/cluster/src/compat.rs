//! The released names of renamed items.

use crate::plan::Profile;

impl Profile {
    /// The released name of [`Profile::None`].
    #[deprecated = "use `Profile::None`"]
    #[allow(non_upper_case_globals)]
    pub const Calm: Profile = Profile::None;
}
