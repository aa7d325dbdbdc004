//! The value of `run --instances`.

/// A number of instances, or a range of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InstanceRange {
    pub min: u32,
    /// `None` for a fixed number.
    pub max: Option<u32>,
}

pub(super) fn instance_range(text: &str) -> Result<InstanceRange, String> {
    let number =
        |text: &str| text.parse::<u32>().map_err(|_| "write a number such as 4, or a range such as 2:8");
    let Some((min, max)) = text.split_once(':') else {
        return Ok(InstanceRange { min: number(text)?, max: None });
    };

    let (min, max) = (number(min)?, number(max)?);
    if min == 0 {
        return Err(format!("a run needs at least one instance: write 1:{}", max.max(1)));
    }
    if max < min {
        return Err(format!("the minimum comes first: write {}:{min}", max.max(1)));
    }
    Ok(InstanceRange { min, max: Some(max) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_has_both_ends_in_order() {
        assert_eq!(instance_range("4"), Ok(InstanceRange { min: 4, max: None }));
        assert_eq!(instance_range("2:8"), Ok(InstanceRange { min: 2, max: Some(8) }));
        for (text, advice) in
            [("8:2", "2:8"), ("0:4", "1:4"), ("2:", "2:8"), ("2-8", "2:8"), ("1:2:3", "2:8")]
        {
            assert!(instance_range(text).unwrap_err().ends_with(advice), "{text}");
        }
    }
}
