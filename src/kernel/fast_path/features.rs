//! Tests of the kernel's eBPF features. Its version says little, because distributions backport them.

use std::sync::LazyLock;

use anyhow::{Context as _, Result};
use aya::EbpfLoader;
use aya::programs::{ProgramError, SchedClassifier, TcAttachType, TestRun as _, TestRunOptions};

const TUNNEL_KEY: &str = "weft_tunnel_key";

/// Whether programs can read and set the local address of a tunnel packet, as from Linux 5.19.
pub(super) fn has_local_tunnel_address() -> Result<bool> {
    let mut object =
        EbpfLoader::new().btf(None).load(aya::include_bytes_aligned!("bpf/features.o"))?;
    let program: &mut SchedClassifier =
        object.program_mut(TUNNEL_KEY).context(TUNNEL_KEY)?.try_into()?;
    program.load().context(TUNNEL_KEY)?;

    let frame = [0; 64];
    let options = TestRunOptions { data_in: Some(&frame), ..TestRunOptions::new() };
    Ok(program.test_run(options)?.return_value == 1)
}

/// Whether programs can be attached with tcx, as from Linux 6.6. A kernel without it rejects the query as invalid.
pub(super) fn has_tcx() -> bool {
    static HAS_TCX: LazyLock<bool> = LazyLock::new(|| {
        let answer = SchedClassifier::query_tcx("lo", TcAttachType::Ingress);
        !matches!(
            answer,
            Err(ProgramError::SyscallError(error)) if error.io_error.raw_os_error() == Some(libc::EINVAL)
        )
    });
    *HAS_TCX
}
