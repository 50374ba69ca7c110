//! Parses bounded integers.
use std::fmt::Display;
use std::str::FromStr;

/// Returns a parser for integers from `least` up to the optional bound `most`, inclusive.
pub fn number<T>(least: T, most: Option<T>) -> impl Fn(&str) -> Result<T, String> + Clone + Send + Sync
where
    T: FromStr + PartialOrd + Display + Copy + Send + Sync,
{
    move |text| {
        let is_allowed = |number: &T| *number >= least && most.is_none_or(|most| *number <= most);
        text.trim().parse().ok().filter(is_allowed).ok_or_else(|| match most {
            None => format!("give a whole number, {least} or more"),
            Some(most) => format!("give a whole number from {least} to {most}"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_state_the_valid_range() {
        let limited = number(1_u32, Some(500));
        assert_eq!((limited("500"), number(0_u64, None)(" 0 ")), (Ok(500), Ok(0)));
        for text in ["0", "501", "-1", "all", "", "99999999999"] {
            assert_eq!(limited(text), Err("give a whole number from 1 to 500".to_owned()), "{text}");
        }
        assert_eq!(number(1_u32, None)("0"), Err("give a whole number, 1 or more".to_owned()));
    }
}
