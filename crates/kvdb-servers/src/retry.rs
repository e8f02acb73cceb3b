//! Retries startup when another process takes a port before the server binds it.

use std::io;

const TRIES: usize = 3;

/// Calls `start`, and retries if a port was already in use. Each attempt picks new ports.
pub(crate) fn on_taken_port<T>(mut start: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let mut tries = 1;
    loop {
        match start() {
            Err(error) if tries < TRIES && error.kind() == io::ErrorKind::AddrInUse => tries += 1,
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_taken_port_is_tried_again_and_not_for_ever() {
        let tries = |kind: io::ErrorKind| {
            let mut tries = 0;
            let result = on_taken_port(|| {
                tries += 1;
                Err::<(), _>(io::Error::from(kind))
            });
            assert!(result.is_err());
            tries
        };
        assert_eq!((tries(io::ErrorKind::AddrInUse), tries(io::ErrorKind::BrokenPipe)), (3, 1));
    }
}
