//! Reading and writing single wire packets of any EtherType, for bridges outside the workers.

use std::io::{self, IoSlice};
use std::os::fd::{AsFd, BorrowedFd};

use rustix::io::Errno;

use super::{Veth, receive_tagged};
use crate::frame::{Checksum, Frame};
use crate::offload::{self, Segmenter, VnetHeader};
use crate::verdict::Reason;
use crate::wire::{self, ETHERNET_LEN};

/// Offset of the VLAN tag in a frame.
const TAG_AT: usize = 12;

/// The buffers of [`Veth::read_packets`].
#[derive(Debug, Default)]
pub struct PacketBuffers {
    frame: Frame,
    packet: Vec<u8>,
}

impl Veth {
    /// Reads one frame and passes it to `each` as it would be on a wire: segmented, with complete
    /// checksums and its VLAN tag. Returns `false` if there was none.
    ///
    /// # Errors
    /// If the device was removed.
    pub fn read_packets(
        &self,
        buffers: &mut PacketBuffers,
        mut each: impl FnMut(Result<&[u8], Reason>),
    ) -> io::Result<bool> {
        let PacketBuffers { frame, packet } = buffers;
        let tag = match receive_tagged(&self.device.fd, frame.spare_mut(VnetHeader::LEN)) {
            Ok((len, tag)) => {
                frame.set_len(len.saturating_sub(VnetHeader::LEN));
                tag
            }
            Err(Errno::AGAIN | Errno::INTR) => return Ok(false),
            Err(Errno::NETDOWN) => return self.device.check().map(|()| false),
            Err(Errno::INVAL) => {
                each(Err(Reason::BadOffload));
                return Ok(true);
            }
            Err(error) => return Err(error.into()),
        };
        let split = split(frame, packet, |packet| {
            if let Some(tag) = tag {
                packet.splice(TAG_AT..TAG_AT, tag);
            }
            each(Ok(packet));
        });
        if let Err(reason) = split {
            each(Err(reason));
        }
        Ok(true)
    }

    /// Writes one frame that needs no offloads.
    ///
    /// # Errors
    /// If the device is down or busy, or the frame exceeds its MTU.
    pub fn write(&self, frame: &[u8]) -> io::Result<()> {
        let header = VnetHeader::NONE.to_bytes();
        rustix::io::writev(&self.device.fd, &[IoSlice::new(&header), IoSlice::new(frame)])?;
        Ok(())
    }

    /// The index of the interface.
    pub fn index(&self) -> u32 {
        self.device.ifindex.cast_unsigned()
    }
}

impl AsFd for Veth {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.device.fd.as_fd()
    }
}

fn split(
    frame: &mut Frame,
    packet: &mut Vec<u8>,
    mut each: impl FnMut(&mut Vec<u8>),
) -> Result<(), Reason> {
    let header = VnetHeader::from_slice(frame.prefix_mut(VnetHeader::LEN));
    let header = header.filter(|_| frame.len() >= ETHERNET_LEN).ok_or(Reason::Malformed)?;
    offload::decode(&header, frame)?;
    if !matches!(frame.meta.checksum, Checksum::Partial { .. }) {
        packet.clear();
        packet.extend_from_slice(frame.data());
        each(packet);
        return Ok(());
    }
    let segmenter = Segmenter::new(frame, &wire::parse(frame.data())?)?;
    for ix in 0..segmenter.segments() {
        packet.resize(segmenter.segment_len(ix), 0);
        segmenter.write(ix, packet);
        each(packet);
    }
    Ok(())
}
