//! The members of a ring, and how they are referred to.

/// The maximum number of members in a ring, limited by the range of [`NodeIndex`].
pub const MAX_MEMBERS: usize = 1 << 16;

/// The maximum total number of points in a ring: 4,194,304, or about 60 MB.
pub const MAX_POINTS: usize = 1 << 22;

/// A node of the ring: a name, the size of its share, and the failure domains it belongs to.
///
/// The name identifies the member and determines its points, so a node can change its address
/// without moving any key. A renamed node gets new points, unless it uses the old name as its
/// [anchor](Self::with_anchor).
///
/// ```
/// use ringlock_ring::Member;
///
/// let member = Member::new("redis-a").with_weight(2).with_zone("eu-1a").with_host("rack7-03");
/// assert_eq!((member.name(), member.weight()), ("redis-a", 2));
/// ```
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Member {
    name: Box<str>,
    weight: u32,
    zone: Option<Box<str>>,
    host: Option<Box<str>>,
    anchor: Option<Box<str>>,
}

impl Member {
    /// Creates a member with weight 1 and no zone or host.
    pub fn new(name: impl Into<String>) -> Self {
        Self {
            name: name.into().into_boxed_str(),
            weight: 1,
            zone: None,
            host: None,
            anchor: None,
        }
    }

    /// Sets the weight: the member's share in proportion to the others'. At least 1.
    #[must_use]
    pub fn with_weight(self, weight: u32) -> Self {
        Self { weight, ..self }
    }

    /// Sets the zone. Members of a zone may fail together, so every replica set of more than one
    /// member keeps a quorum outside any single zone.
    #[must_use]
    pub fn with_zone(self, zone: impl Into<String>) -> Self {
        Self {
            zone: Some(zone.into().into_boxed_str()),
            ..self
        }
    }

    /// Sets the host. A replica set never contains two members on the same host.
    #[must_use]
    pub fn with_host(self, host: impl Into<String>) -> Self {
        Self {
            host: Some(host.into().into_boxed_str()),
            ..self
        }
    }

    /// Sets the anchor, which is hashed instead of the member's name to derive its points. A
    /// replacement that uses its predecessor's anchor takes over that member's keys and moves no
    /// others.
    #[must_use]
    pub fn with_anchor(self, anchor: impl Into<String>) -> Self {
        Self {
            anchor: Some(anchor.into().into_boxed_str()),
            ..self
        }
    }

    /// Returns the name, unique within a ring.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the weight; 1 unless set.
    #[must_use]
    pub fn weight(&self) -> u32 {
        self.weight
    }

    /// Returns the zone, if set. A member without one counts against no zone's limit.
    #[must_use]
    pub fn zone(&self) -> Option<&str> {
        self.zone.as_deref()
    }

    /// Returns the anchor, which defaults to the name and is unique within a ring.
    #[must_use]
    pub fn anchor(&self) -> &str {
        self.anchor.as_deref().unwrap_or(&self.name)
    }

    /// Returns the host, if set. A member without one is a host of its own.
    #[must_use]
    pub fn host(&self) -> Option<&str> {
        self.host.as_deref()
    }
}

/// A member's place in [`Ring::members`](crate::Ring::members), which is sorted by name.
///
/// It is valid only for the ring it came from: adding a member may shift it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeIndex(u16);

impl NodeIndex {
    /// Creates an index.
    #[must_use]
    pub const fn new(index: u16) -> Self {
        Self(index)
    }

    /// Returns the index, for use with a slice.
    #[inline]
    #[must_use]
    pub const fn get(self) -> usize {
        self.0 as usize
    }
}
