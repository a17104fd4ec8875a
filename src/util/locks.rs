//! Acquires the standard library's locks, with one rule for poisoning.
//!
//! A lock is poisoned if a thread panicked while it held the lock. The data may then be half-changed,
//! so each later user panics too, and a background loop that deletes data stays stopped.
//!
//! A thread that is already panicking gets the lock anyway. It only runs destructors, and a second
//! panic would abort the process.

use std::sync::{LockResult, Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// Returns the guard in `result`, which a condition variable may have produced.
#[track_caller]
pub(crate) fn unpoisoned<T>(result: LockResult<T>) -> T {
    match result {
        Ok(guard) => guard,
        Err(poisoned) if std::thread::panicking() => poisoned.into_inner(),
        Err(_) => panic!("an earlier panic may have left this lock's data inconsistent"),
    }
}

pub(crate) trait Locked<T: ?Sized> {
    fn locked(&self) -> MutexGuard<'_, T>;
}

impl<T: ?Sized> Locked<T> for Mutex<T> {
    #[track_caller]
    fn locked(&self) -> MutexGuard<'_, T> {
        unpoisoned(self.lock())
    }
}

pub(crate) trait RwLocked<T: ?Sized> {
    fn read_locked(&self) -> RwLockReadGuard<'_, T>;
    fn write_locked(&self) -> RwLockWriteGuard<'_, T>;
}

impl<T: ?Sized> RwLocked<T> for RwLock<T> {
    #[track_caller]
    fn read_locked(&self) -> RwLockReadGuard<'_, T> {
        unpoisoned(self.read())
    }

    #[track_caller]
    fn write_locked(&self) -> RwLockWriteGuard<'_, T> {
        unpoisoned(self.write())
    }
}

#[cfg(test)]
mod tests {
    use std::panic::catch_unwind;

    use super::*;

    #[test]
    fn poisoned_lock_fails_later_users_but_not_destructors() {
        struct Increment<'a>(&'a Mutex<u32>);
        impl Drop for Increment<'_> {
            fn drop(&mut self) {
                *self.0.locked() += 1;
            }
        }
        let lock = Mutex::new(0);
        let poison = || {
            let _guard = lock.locked();
            panic!("injected fault");
        };
        assert!(catch_unwind(poison).is_err());
        let later_user = || {
            let _destructor = Increment(&lock);
            *lock.locked() += 10;
        };
        assert!(catch_unwind(later_user).is_err());
        assert_eq!(lock.into_inner().unwrap_err().into_inner(), 1);
    }
}
