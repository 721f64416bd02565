//! Divides the space that the active segments of a log directory may allocate ahead of their records.
//!
//! Each log asks for as much space as it has recently written. While the disk has plenty of space,
//! each log gets all of that. Otherwise all logs get the same fraction. Invariant: no grant takes
//! the sum of all grants above [`limit`].

/// One in this many free bytes may be allocated ahead.
const LIMIT_SHARE: u64 = 8;

/// The most that may be allocated ahead on a volume with `free` bytes.
pub const fn limit(free: u64) -> u64 {
    free / LIMIT_SHARE
}

/// The part of one log in a [`Ledger`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Claim {
    wanted: u64,
    held: u64,
}

impl Claim {
    /// The log has at most this many bytes allocated ahead. It may have filled some of them since
    /// the grant.
    pub const fn held(self) -> u64 {
        self.held
    }
}

/// The free space of one log directory, and the sum of the claims of its logs.
#[derive(Debug, Default)]
pub struct Ledger {
    /// The free bytes at the last measurement, minus the bytes allocated since.
    pub free: u64,
    all: Claim,
}

impl Ledger {
    /// Replaces the claim of a log that still has `left` bytes ahead. Returns how many of the `wanted` bytes it may have.
    pub fn grant(&mut self, claim: &mut Claim, wanted: u64, left: u64) -> u64 {
        self.replace(claim, Claim { wanted, held: 0 });
        let granted = self.share(*claim).min(limit(self.free).saturating_sub(self.all.held));
        self.replace(claim, Claim { wanted, held: granted.max(left) });
        granted
    }

    /// Notes that a log has at most `held` bytes ahead.
    pub fn reduce(&mut self, claim: &mut Claim, held: u64) {
        self.replace(claim, Claim { held: held.min(claim.held), ..*claim });
    }

    /// Notes that a log has left the directory.
    pub fn release(&mut self, claim: &mut Claim) {
        self.replace(claim, Claim::default());
    }

    /// The space that a log is entitled to now. The shares add up to half of the limit, so older
    /// and larger grants leave room for new ones.
    pub fn share(&self, claim: Claim) -> u64 {
        let whole = u128::from(limit(self.free) / 2) * u128::from(claim.wanted);
        claim.wanted.min((whole / u128::from(self.all.wanted.max(1))) as u64)
    }

    /// The sum of what the logs hold.
    pub const fn held(&self) -> u64 {
        self.all.held
    }

    /// Whether the logs must give back what they hold beyond their shares.
    pub const fn has_excess(&self) -> bool {
        self.all.held > limit(self.free) / 4 * 3
    }

    fn replace(&mut self, claim: &mut Claim, new: Claim) {
        self.all.wanted = self.all.wanted - claim.wanted + new.wanted;
        self.all.held = self.all.held - claim.held + new.held;
        *claim = new;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Grants 32 MiB to each log, as far as that is possible.
    fn grant_all(ledger: &mut Ledger, claims: &mut [Claim]) {
        for claim in claims {
            ledger.grant(claim, 32 * MIB, 0);
            assert!(ledger.held() <= limit(ledger.free));
        }
    }

    #[test]
    fn idle_logs_take_little_from_a_busy_one() {
        let mut ledger = Ledger { free: 10_240 * MIB, ..Ledger::default() };
        for _ in 0..10_000 {
            ledger.grant(&mut Claim::default(), 16 << 10, 0);
        }
        assert_eq!(ledger.grant(&mut Claim::default(), 32 * MIB, 0), 32 * MIB);
    }

    #[test]
    fn equal_logs_end_with_equal_parts_of_a_small_volume() {
        let mut ledger = Ledger { free: 1_600 * MIB, ..Ledger::default() };
        let mut claims = [Claim::default(); 100];
        grant_all(&mut ledger, &mut claims);
        assert!(ledger.has_excess(), "the first logs came before the others");
        for claim in &mut claims {
            ledger.reduce(claim, ledger.share(*claim));
        }
        assert!(!ledger.has_excess());
        grant_all(&mut ledger, &mut claims);
        assert!(claims.iter().all(|claim| claim.held() == MIB));
        for claim in &mut claims {
            ledger.release(claim);
        }
        assert_eq!(ledger.all, Claim::default());
    }
}
