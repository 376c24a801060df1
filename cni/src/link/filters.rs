//! eBPF filters on the hooks of an interface (tc-bpf(8)).
//!
//! Filters that are attached through netlink outlive the process, unlike tcx links.

// Only a few variants of the netlink enums are relevant here.
#![allow(clippy::wildcard_enum_match_arm)]

use std::os::fd::{AsRawFd as _, BorrowedFd};

use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::tc::{
    TcAttribute, TcBpfFlags, TcFilterBpf, TcFilterBpfOption, TcHandle, TcMessage, TcOption,
};
use rtnetlink::packet_core::{NLM_F_CREATE, NLM_F_REPLACE};

use super::error::unless;
use super::redirect::message;
use super::{LinkError, Netlink};

/// The ingress hook of both the `ingress` and the `clsact` qdisc, and the latter's egress hook.
const INGRESS: TcHandle = TcHandle { major: 0xffff, minor: TcHandle::MIN_INGRESS };
const EGRESS: TcHandle = TcHandle { major: 0xffff, minor: TcHandle::MIN_EGRESS };
/// A late priority, so that the operator's filters run first, for every protocol (`ETH_P_ALL`).
const PRIORITY: TcHandle = TcHandle { major: 0xf000, minor: 3_u16.to_be() };

impl Netlink {
    /// Attaches `program` to the ingress of an interface, and atomically replaces an earlier one
    /// with the same nonzero `id`. Adds a `clsact` qdisc if the interface has no ingress hook.
    ///
    /// # Errors
    /// Fails if the kernel rejects a request.
    pub fn attach_program(
        &mut self,
        index: u32,
        id: u16,
        name: &str,
        program: BorrowedFd<'_>,
    ) -> Result<(), LinkError> {
        self.attach_at(filter(index, INGRESS, id), name, program)
    }

    /// Like [`Netlink::attach_program`], for the egress.
    ///
    /// # Errors
    /// Fails if the kernel rejects a request.
    pub fn attach_egress_program(
        &mut self,
        index: u32,
        id: u16,
        name: &str,
        program: BorrowedFd<'_>,
    ) -> Result<(), LinkError> {
        self.attach_at(filter(index, EGRESS, id), name, program)
    }

    fn attach_at(
        &mut self,
        mut filter: TcMessage,
        name: &str,
        program: BorrowedFd<'_>,
    ) -> Result<(), LinkError> {
        let index = filter.header.index.cast_unsigned();
        let what = || {
            format!(
                "attach {name} to interface {index}, which takes the modules sch_ingress and cls_bpf"
            )
        };
        self.add_ingress_qdisc(index, "clsact", what)?;
        let options = [
            TcFilterBpfOption::ProgFd(program.as_raw_fd().cast_unsigned()),
            TcFilterBpfOption::ProgName(name.to_owned()),
            TcFilterBpfOption::Flags(TcBpfFlags::DirectAction),
        ];

        filter.attributes.push(TcAttribute::Options(options.map(TcOption::Bpf).into()));
        self.execute(
            RouteNetlinkMessage::NewTrafficFilter(filter),
            NLM_F_CREATE | NLM_F_REPLACE,
            what,
        )
    }

    /// Returns the kernel's ID of the program that [`Netlink::attach_program`] attached with `id`.
    ///
    /// # Errors
    /// Fails if the netlink query fails.
    pub fn attached_program(&mut self, index: u32, id: u16) -> Result<Option<u32>, LinkError> {
        self.program_at(index, INGRESS, id)
    }

    /// Like [`Netlink::attached_program`], for the egress.
    ///
    /// # Errors
    /// Fails if the netlink query fails.
    pub fn attached_egress_program(
        &mut self,
        index: u32,
        id: u16,
    ) -> Result<Option<u32>, LinkError> {
        self.program_at(index, EGRESS, id)
    }

    fn program_at(
        &mut self,
        index: u32,
        hook: TcHandle,
        id: u16,
    ) -> Result<Option<u32>, LinkError> {
        let wanted = filter(index, hook, id).header;
        let filters = self.filters(index, hook)?.into_iter();
        let own = filters.filter(|filter| {
            (filter.header.handle, filter.header.info) == (wanted.handle, wanted.info)
        });
        let options =
            own.flat_map(|filter| filter.attributes).flat_map(|attribute| match attribute {
                TcAttribute::Options(options) => options,
                _ => Vec::new(),
            });
        Ok(options.into_iter().find_map(|option| match option {
            TcOption::Bpf(TcFilterBpfOption::ProgId(program)) => Some(program),
            _ => None,
        }))
    }

    /// Returns the priority of the first ingress filter that [`Netlink::attach_program`] did not add.
    ///
    /// # Errors
    /// Fails if the netlink query fails.
    pub fn first_foreign_filter(&mut self, index: u32) -> Result<Option<u16>, LinkError> {
        let priorities = self.filters(index, INGRESS)?.into_iter();
        let priorities = priorities.map(|filter| TcHandle::from(filter.header.info).major);
        Ok(priorities.filter(|priority| *priority != PRIORITY.major).min())
    }

    /// Removes the program with `id`, if it is attached, and the qdisc if no other filter uses it.
    ///
    /// # Errors
    /// Fails if the kernel rejects a request.
    pub fn detach_program(&mut self, index: u32, id: u16) -> Result<(), LinkError> {
        self.detach_at(index, INGRESS, id)
    }

    /// Like [`Netlink::detach_program`], for the egress.
    ///
    /// # Errors
    /// Fails if the kernel rejects a request.
    pub fn detach_egress_program(&mut self, index: u32, id: u16) -> Result<(), LinkError> {
        self.detach_at(index, EGRESS, id)
    }

    fn detach_at(&mut self, index: u32, hook: TcHandle, id: u16) -> Result<(), LinkError> {
        if self.program_at(index, hook, id)?.is_none() {
            return Ok(());
        }
        let request = RouteNetlinkMessage::DelTrafficFilter(filter(index, hook, id));
        unless(
            self.execute(request, 0, || format!("detach the program of interface {index}")),
            libc::ENODEV,
        )?;
        if self.filters(index, INGRESS)?.is_empty() && self.filters(index, EGRESS)?.is_empty() {
            self.delete_ingress_qdisc(index)?;
        }
        Ok(())
    }

    fn filters(&mut self, index: u32, hook: TcHandle) -> Result<Vec<TcMessage>, LinkError> {
        let request = RouteNetlinkMessage::GetTrafficFilter(message(index, hook, TcHandle::UNSPEC));
        let filters = self.dump(&request, "list the filters")?.into_iter();
        let filters = filters.filter_map(|message| match message {
            RouteNetlinkMessage::NewTrafficFilter(filter) => Some(filter),
            _ => None,
        });
        Ok(filters.collect())
    }
}

fn filter(index: u32, hook: TcHandle, id: u16) -> TcMessage {
    let mut filter = message(index, hook, TcHandle { major: 0, minor: id });
    filter.header.info = PRIORITY.into();
    filter.attributes.push(TcAttribute::Kind(TcFilterBpf::KIND.to_owned()));
    filter
}
