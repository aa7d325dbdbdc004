//! Follows the `HEALTHCHECK` of a container's image, which Docker runs by itself.

use std::time::Duration;

use base::ids::TaskId;
use spec::task::image::ImageHealth;

use crate::task::Runtime;

/// Time between two requests to Docker while the check has no verdict, since a release may wait for it.
const STARTING_INTERVAL: Duration = Duration::from_secs(1);
/// The same afterwards, when a failure is only a warning.
const INTERVAL: Duration = Duration::from_secs(10);

/// Passes the state of the check to `result` until the future is dropped, or the container has no check.
pub async fn follow<F: Future<Output = ()>>(
    runtime: &dyn Runtime,
    task: &TaskId,
    result: impl Fn(ImageHealth) -> F,
) {
    loop {
        let pause = match runtime.image_health(task).await {
            Ok(None) => return,
            Ok(Some(health)) => {
                let pause =
                    if matches!(health, ImageHealth::Starting(_)) { STARTING_INTERVAL } else { INTERVAL };
                result(health).await;
                pause
            }
            Err(_) => INTERVAL,
        };
        tokio::time::sleep(pause).await;
    }
}
