//! Pseudo-random numbers that depend only on a seed, for parts that must be deterministic. The replicated
//! state depends on them, so the algorithm must never change.

/// Returns the `nth` number, counted from 0, of SplitMix64 with `seed`. Every bit of both affects every bit
/// of the result.
pub fn splitmix64(seed: u64, nth: u64) -> u64 {
    const STEP: u64 = 0x9e37_79b9_7f4a_7c15;
    let mut z = seed.wrapping_add(nth.wrapping_mul(STEP)).wrapping_add(STEP);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests {
    use super::splitmix64;

    /// The expected values are those of Vigna's `splitmix64.c` for the seed 1234567.
    #[test]
    fn splitmix64_yields_the_published_numbers() {
        let numbers = [
            6_457_827_717_110_365_317,
            3_203_168_211_198_807_973,
            9_817_491_932_198_370_423,
            4_593_380_528_125_082_431,
            16_408_922_859_458_223_821,
        ];
        assert_eq!([0, 1, 2, 3, 4].map(|nth| splitmix64(1_234_567, nth)), numbers);
    }
}
