//! Tests of limits and deadlines, on a virtual clock.

use bytes::Bytes;

use super::*;

fn mebibytes(count: usize) -> TransferBody {
    TransferBody::from_stream(stream::iter((0..count * 4).map(|_| Ok(Bytes::from(vec![0; 1 << 18])))))
}

#[tokio::test(start_paused = true)]
async fn bodies_share_a_limit_and_idle_time_is_not_saved_up() {
    for (mib_per_second, seconds) in [(2, 4.0), (0, 0.0)] {
        let limit = BandwidthLimit::new(mib_per_second);
        sleep(Duration::from_secs(60)).await;
        let begun = Instant::now();
        let read = || limit.pace(mebibytes(4)).into_bytes(usize::MAX);
        let (first, second) = tokio::try_join!(read(), read()).unwrap();
        assert_eq!(first.len() + second.len(), 8 << 20);
        assert_eq!(begun.elapsed().as_secs_f64().round(), seconds);
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_body_arrives_and_a_silent_one_times_out() {
    let read = |body: TransferBody| body.unless_silent(Duration::from_secs(1)).into_bytes(usize::MAX);
    assert_eq!(read(BandwidthLimit::new(1).pace(mebibytes(3))).await.unwrap().len(), 3 << 20);
    let silent = read(TransferBody::from_stream(stream::pending())).await;
    assert_eq!(silent.unwrap_err().kind(), ErrorKind::TimedOut);
}
