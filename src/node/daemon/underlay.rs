//! Selection and monitoring of the underlay address.
//!
//! With `address = "auto"`, the interface is pinned once the node has a peer or is itself a seed:
//! see [`overlay::underlay_pin`]. Until then the choice follows the route to the seeds.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use api::ProblemTopic;
use api::events::Code;
use cni::link::Netlink;
use conf::{EncryptionMode, NodeConfig};
use ipnetwork::IpNetwork;
use overlay::alias::is_private;
use overlay::interfaces::{InterfaceAddress, interfaces};
use overlay::underlay::{Underlay, UnderlaySelector, select, source_towards};
use overlay::underlay_pin::{self, Pin, routed_elsewhere};
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::seeds::Seeds;
use crate::control::{Control, SharedControl, Subject};

/// Consecutive checks that must miss the address before it is replaced: renewing a DHCP lease may
/// remove it briefly.
const GONE_CHECKS: u32 = 2;

/// How long an encrypted node waits for its pinned interface before it takes any route to a public seed.
const STRANDED_AFTER: Duration = Duration::from_secs(15);

/// Number of route lookups that must miss the underlay address before the route counts as moved.
const LOOKUPS_MAX: u32 = 64;

/// How long a starting daemon waits for the seeds' names.
const RESOLVE_WAIT: Duration = Duration::from_millis(200);

/// How long an exit waits for the pin to be saved.
const FLUSH_MAX: Duration = Duration::from_secs(2);

/// Link kinds of VPNs and other tunnels. Sockets are bound to such a device, so that packets cannot
/// fall back to the default route when it or its routes disappear. Other devices are left to the
/// routing table, because a multihomed host reaches its peers through several of them.
const TUNNEL_KINDS: &[&str] = &[
    "amneziawg",
    "geneve",
    "gre",
    "gretap",
    "ip6gre",
    "ip6gretap",
    "ip6tnl",
    "ipip",
    "macsec",
    "ovpn",
    "ovpn-dco",
    "sit",
    "tun",
    "vti",
    "vti6",
    "vxlan",
    "wireguard",
    "xfrm",
];

const UNDERLAY: Subject = Subject::Node(ProblemTopic::Underlay);

/// An underlay address and how it is used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Selected {
    pub(super) underlay: Underlay,
    /// The address that other nodes send to.
    pub(super) advertised: IpAddr,
    /// The interface's index if it is a tunnel. It changes when the interface is recreated.
    tunnel_index: Option<u32>,
    /// The address with its prefix length.
    subnet: Option<IpNetwork>,
}

impl Selected {
    pub(super) fn new(
        mut underlay: Underlay,
        config: &NodeConfig,
        public: Option<IpAddr>,
    ) -> Result<Self> {
        underlay.mtu = config.underlay.mtu.unwrap_or(underlay.mtu);
        let advertised = public.unwrap_or(underlay.address);
        ensure!(
            advertised.is_ipv4() == underlay.address.is_ipv4(),
            "the advertised address {advertised} and the underlay address {} are of different IP \
             families: change `address` under [advertise] or [underlay]",
            underlay.address
        );
        let mut netlink = Netlink::open()?;
        let link = netlink.link(link_name(&underlay))?;
        let tunnel_index = TUNNEL_KINDS.contains(&link.kind.as_str()).then_some(link.index);
        let mut subnets = netlink.addresses(Some(link.index))?.into_iter().map(|own| own.address);
        let subnet = subnets.find(|subnet| subnet.ip() == underlay.address);
        Ok(Self { underlay, advertised, tunnel_index, subnet })
    }

    /// A node stays in its VPN, and otherwise in its subnet, unless it `may_roam`.
    fn pin(&self, may_roam: bool) -> Pin {
        let everywhere = IpNetwork::new(self.underlay.address, 0).ok();
        let subnet = self.subnet.filter(|_| self.tunnel_index.is_none());
        Pin::new(&self.underlay).roaming_in(if may_roam { everywhere } else { subnet })
    }

    /// Whether the node needs NAT to reach one of its `seeds`, and is not in a VPN.
    fn is_behind_nat(&self, has_alias: bool, seeds: &[SocketAddr]) -> bool {
        let has_public_seed = seeds.iter().any(|seed| !is_private(seed.ip()));
        let is_translated = has_alias || (is_private(self.advertised) && has_public_seed);
        is_translated && self.tunnel_index.is_none()
    }

    /// The device to which sockets are bound, if any.
    pub(super) fn device(&self) -> Option<String> {
        self.tunnel_index.map(|_| link_name(&self.underlay).to_owned())
    }

    fn apply(&self, control: &mut Control) -> Result<()> {
        control.set_tunnel_device(self.device());
        control.set_underlay(self.underlay.clone())
    }

    /// Like [`Self::apply`], for a host that may be in the middle of further changes. The control plane reports
    /// a closed tunnel and retries.
    fn move_to(&self, control: &mut Control) {
        if let Err(error) = self.apply(control) {
            tracing::warn!("cannot move the tunnel yet: {error}");
        }
    }

    fn is_gone(&self) -> bool {
        let has_address = |found: &InterfaceAddress| found.address == self.underlay.address;
        interfaces().is_ok_and(|all| !all.iter().any(has_address))
    }
}

/// The interface name without an IPv4 address label, as in `eth0:1`.
fn link_name(underlay: &Underlay) -> &str {
    underlay.interface.split_once(':').map_or(&underlay.interface, |(name, _label)| name)
}

/// The result of a successful selection.
#[derive(Debug)]
struct Choice {
    /// `None` if the address in use was selected again.
    selected: Option<Selected>,
    /// Empty unless the selector is `auto`.
    seeds: Seeds,
    /// The pin that was read from the state file.
    loaded: Option<Pin>,
}

/// The address that the Node object prescribes.
#[derive(Debug, Clone, Copy)]
enum Prescribed {
    /// The host has it, so it is the underlay address.
    Local(IpAddr),
    /// It belongs to a NAT gateway, so it is advertised.
    Translated(IpAddr),
}

/// The underlay address in use, and the selection of the next one.
#[derive(Debug)]
pub(super) struct UnderlayAddress {
    /// `address` under `[advertise]`.
    public: Option<IpAddr>,
    /// Whether the configuration leaves the selection to Weft.
    is_auto: bool,
    prescribed: Option<Prescribed>,
    known: Option<Selected>,
    seeds: Seeds,
    choosing: Option<JoinHandle<Result<Option<Choice>>>>,
    /// Notified when a selection has the seeds' addresses.
    resolved: Arc<Notify>,
    checks_without_address: u32,
    /// The interface through which the seeds are routed, if it is not the one in use.
    routed_through: Option<String>,
    is_pinned: bool,
    /// Whether encryption is required, without which no node roams.
    is_encrypted: bool,
    /// Whether the node has been behind NAT. It may then go anywhere, also into a VPN and out of it
    /// again, because its traffic is encrypted and its peers need not know its address.
    may_roam: bool,
    started: Instant,
    /// When the address in use was last found, or else when the daemon started.
    last_found: Instant,
    file: PinFile,
}

impl UnderlayAddress {
    pub(super) fn new(settings: &NodeConfig) -> Self {
        let path = settings.paths.state.join(underlay_pin::FILE);
        Self {
            public: settings.advertise.address,
            is_auto: settings.underlay.address == UnderlaySelector::Auto,
            prescribed: None,
            known: None,
            seeds: Seeds::default(),
            choosing: None,
            resolved: Arc::default(),
            checks_without_address: 0,
            routed_through: None,
            is_pinned: false,
            is_encrypted: settings.encryption.mode == EncryptionMode::Require,
            may_roam: false,
            started: Instant::now(),
            last_found: Instant::now(),
            file: PinFile { path, saved: None, saving: None, error: None },
        }
    }

    /// Reads the address that the Node object prescribes. It applies from the next check.
    pub(super) async fn follow_node(&mut self, control: &SharedControl) -> Result<()> {
        self.prescribed = match control
            .with(|control| control.foreign().prescribed_address())
            .await?
        {
            None => None,
            Some(address) if interfaces()?.iter().any(|interface| interface.address == address) => {
                Some(Prescribed::Local(address))
            }
            Some(address) => Some(Prescribed::Translated(address)),
        };
        Ok(())
    }

    /// Returns `config` and the address to advertise. Settings win over the Node object.
    fn effective(&self, config: &Arc<NodeConfig>) -> (Arc<NodeConfig>, Option<IpAddr>) {
        let mut config = Arc::clone(config);
        match self.prescribed {
            Some(Prescribed::Translated(address)) => {
                return (config, self.public.or(Some(address)));
            }
            Some(Prescribed::Local(address)) if self.is_auto => {
                Arc::make_mut(&mut config).underlay.address = UnderlaySelector::Address(address);
            }
            Some(Prescribed::Local(_)) | None => {}
        }
        (config, self.public)
    }

    /// The address in use.
    pub(super) fn known(&self) -> Option<&Selected> {
        self.known.as_ref()
    }

    pub(super) fn is_pinned(&self) -> bool {
        self.is_pinned
    }

    /// Pins the interface in use, and starts to save it.
    pub(super) fn pin(&mut self) {
        self.is_pinned = true;
        if let Some(known) = &self.known {
            self.file.save(known.pin(self.may_roam));
        }
    }

    /// Waits, with a timeout, until the pin is saved.
    pub(super) async fn flush(&mut self) {
        if timeout(FLUSH_MAX, self.file.finish()).await.is_err() {
            tracing::warn!(path = %self.file.path.display(), "timed out saving the underlay pin");
        }
    }

    /// Why the pin cannot be saved.
    pub(super) fn storage_problem(&self) -> Option<String> {
        let error = self.file.error.as_ref()?;
        Some(format!(
            "{error}. A restart may select another underlay interface until that directory is \
             writable and has space"
        ))
    }

    /// Reports that the interface is a guess, or that the seeds are routed through another one.
    pub(super) fn route_problem(&self) -> Option<String> {
        let known = &self.known.as_ref()?.underlay;
        if !self.is_pinned {
            return self.seeds.guess_problem(known);
        }
        let (own, other) = (&known.interface, self.routed_through.as_ref()?);
        Some(format!(
            "the seeds are routed through {other}, but the underlay stays on {own}: restore the \
             route, or set `address = \"{other}\"` under [underlay] and restart weftd to move"
        ))
    }

    /// Starts the first selection.
    pub(super) fn choose(&mut self, config: &Arc<NodeConfig>, control: &SharedControl) {
        self.start(Limit::File(self.file.path.clone()), None, config, control);
    }

    fn start(
        &mut self,
        limit: Limit,
        former: Option<Selected>,
        config: &Arc<NodeConfig>,
        control: &SharedControl,
    ) {
        let (config, public) = self.effective(config);
        let search = Search {
            limit,
            former,
            duration: self.started.elapsed(),
            is_stranded: self.is_encrypted && self.last_found.elapsed() >= STRANDED_AFTER,
        };
        let choice = choose(config, control.clone(), public, search, Arc::clone(&self.resolved));
        self.choosing = Some(tokio::spawn(choice));
    }

    /// Waits for the first selection, unless a seed's name is slow to resolve. Neither existing pods nor
    /// the service manager should wait for that. The rest has no timeout, because gossip starts after it.
    pub(super) async fn chosen_unless_resolving(&mut self) -> Result<()> {
        if timeout(RESOLVE_WAIT, self.resolved.notified()).await.is_ok() {
            self.chosen().await?;
        }
        Ok(())
    }

    /// Waits for the running selection, or forever if there is none. Returns whether the address
    /// has changed.
    pub(super) async fn chosen(&mut self) -> Result<bool> {
        let Some(choice) = &mut self.choosing else {
            return std::future::pending().await;
        };
        let chosen = choice.await;
        self.choosing = None;
        let chosen = chosen.context("the underlay selection task panicked")??;
        let Some(Choice { selected, seeds, loaded }) = chosen else { return Ok(false) };
        let is_new = selected.is_some();
        if is_new {
            self.known = selected;
            (self.checks_without_address, self.routed_through) = (0, None);
        }
        let own = self.known.iter().flat_map(|known| [known.underlay.address, known.advertised]);
        let is_seed =
            own.into_iter().any(|own| seeds.addresses.iter().any(|seed| seed.ip() == own));
        self.seeds = seeds;
        if let Some(pin) = &loaded {
            self.may_roam |= self.is_encrypted && pin.roams_anywhere();
            (self.is_pinned, self.file.saved) = (true, loaded);
        }
        if self.is_pinned || is_seed {
            self.pin();
        }
        Ok(is_new)
    }

    /// Checks the address in use, or starts a selection if there is none. Returns whether gossip
    /// must be restarted.
    pub(super) async fn look(
        &mut self,
        config: &Arc<NodeConfig>,
        control: &SharedControl,
    ) -> Result<bool> {
        if self.file.saving.as_ref().is_some_and(JoinHandle::is_finished) {
            self.file.finish().await;
        }
        let has_alias = control.with(|control| control.sites().alias().is_some()).await?;
        let is_behind_nat =
            |known: &Selected| known.is_behind_nat(has_alias, &self.seeds.addresses);
        self.may_roam |= self.is_encrypted && self.known.as_ref().is_some_and(is_behind_nat);
        if self.is_pinned {
            self.pin();
        }
        let Some(known) = self.known.clone() else {
            if self.choosing.is_none() {
                self.choose(config, control);
            }
            return Ok(false);
        };
        let (config, public) = &self.effective(config);
        let check = {
            let seeds = known.pin(self.may_roam).followed(&self.seeds.addresses, source_towards);
            let config = Arc::clone(config);
            let known = known.clone();
            let public = *public;
            move |control: &mut Control| check(control, &config, public, &known, &seeds)
        };
        let look = control.with(check).await??;
        self.routed_through = None;
        if !matches!(look, AddressState::Gone) {
            self.last_found = Instant::now();
        }

        let limit = match look {
            AddressState::Changed(changed) => {
                (self.known, self.checks_without_address) = (Some(changed), 0);
                return Ok(true);
            }
            AddressState::Same { routed_through, is_superseded } => {
                (self.routed_through, self.checks_without_address) = (routed_through, 0);
                match config.underlay.address {
                    UnderlaySelector::Auto if self.is_pinned => {
                        let may_move = is_superseded || self.routed_through.is_some();
                        may_move.then(|| Limit::Pin(known.pin(self.may_roam)))
                    }
                    // A seed's name may resolve only now, or the route to it may have changed.
                    UnderlaySelector::Auto => (!config.seeds.is_empty()).then_some(Limit::None),
                    // The Node object's address may have changed.
                    UnderlaySelector::Address(wanted) => {
                        (wanted != known.underlay.address).then_some(Limit::None)
                    }
                    UnderlaySelector::Interface(_) | UnderlaySelector::Cidr(_) => None,
                }
            }
            AddressState::Gone => {
                self.checks_without_address = self.checks_without_address.saturating_add(1);
                let is_fixed =
                    config.underlay.address == UnderlaySelector::Address(known.underlay.address);
                (self.checks_without_address >= GONE_CHECKS && !is_fixed)
                    .then(|| Limit::Pin(known.pin(self.may_roam)))
            }
        };
        if let Some(limit) = limit.filter(|_| self.choosing.is_none()) {
            self.start(limit, Some(known), config, control);
        }
        Ok(false)
    }
}

/// Saves the pin in the background, so that a slow disk does not block the daemon.
#[derive(Debug)]
struct PinFile {
    path: PathBuf,
    saved: Option<Pin>,
    saving: Option<JoinHandle<Result<Pin>>>,
    error: Option<String>,
}

impl PinFile {
    fn save(&mut self, pin: Pin) {
        if self.saving.is_none() && self.saved.as_ref() != Some(&pin) {
            let path = self.path.clone();
            let save = move || Ok(pin.save(&path).map(|()| pin)?);
            self.saving = Some(tokio::task::spawn_blocking(save));
        }
    }

    async fn finish(&mut self) {
        let Some(saving) = self.saving.take() else { return };
        match saving.await.unwrap_or_else(|panic| Err(panic.into())) {
            Ok(pin) => (self.saved, self.error) = (Some(pin), None),
            Err(error) => self.error = Some(error.to_string()),
        }
    }
}

/// The interfaces that `auto` may select.
enum Limit {
    None,
    Pin(Pin),
    /// The one pinned in this file, or any if the file does not exist.
    File(PathBuf),
}

/// The circumstances of one selection.
struct Search {
    limit: Limit,
    former: Option<Selected>,
    /// How long the daemon has run.
    duration: Duration,
    /// Whether the node may leave a pinned interface that has no address.
    is_stranded: bool,
}

/// Selects an address and opens the tunnel there, replacing the former one. `None` if there is no new
/// address yet.
async fn choose(
    config: Arc<NodeConfig>,
    control: SharedControl,
    public: Option<IpAddr>,
    search: Search,
    resolved: Arc<Notify>,
) -> Result<Option<Choice>> {
    let Search { limit, former, duration, is_stranded } = search;
    let is_auto = config.underlay.address == UnderlaySelector::Auto;
    let mut seeds =
        if is_auto { Seeds::resolve(&config, duration).await } else { Seeds::default() };
    resolved.notify_one();

    // A failed lookup is no reason to fall back to the default route.
    if is_auto && seeds.addresses.is_empty() && matches!(limit, Limit::None) {
        return Ok(None);
    }
    let limit = if is_auto { limit } else { Limit::None };
    let work = move |control: &mut Control| {
        let found = find(&config, public, limit, former.as_ref(), is_stranded, &mut seeds);
        let (selected, loaded) = match found {
            Ok(found) => found,
            // The loss of the former address is already reported.
            Err(_) if former.is_some() => return Ok(None),
            Err(error) => {
                control.raise(UNDERLAY, error.to_string());
                return Ok(None);
            }
        };
        let Underlay { address, interface, mtu } = &selected.underlay;
        let about: [(&str, &dyn ToString); 3] =
            [("address", address), ("interface", interface), ("mtu", mtu)];
        match former.as_ref().map(|former| &former.underlay.address) {
            Some(before) if before == address => {
                return Ok(Some(Choice { selected: None, seeds, loaded }));
            }
            Some(before) => {
                let before: (&str, &dyn ToString) = ("before", before);
                let about: Vec<_> = about.into_iter().chain([before]).collect();
                control.events().emit(Code::UnderlayChanged, "underlay address changed", &about);
            }
            None => control.events().emit(Code::UnderlayChosen, "underlay", &about),
        }
        if former.is_some() {
            selected.move_to(control);
        } else if let Err(error) = selected.apply(control)
            && !selected.is_gone()
        {
            return Err(error);
        }
        Ok(Some(Choice { selected: Some(selected), seeds, loaded }))
    };
    control.with(work).await?
}

/// Returns the selection, and the pin if it was read from the state file.
fn find(
    config: &NodeConfig,
    public: Option<IpAddr>,
    limit: Limit,
    former: Option<&Selected>,
    is_stranded: bool,
    seeds: &mut Seeds,
) -> Result<(Selected, Option<Pin>)> {
    let (pin, loaded) = match limit {
        Limit::None => (None, None),
        Limit::Pin(pin) => (Some(pin), None),
        Limit::File(path) => {
            let loaded = Pin::load(&path).map_err(|error| {
                anyhow::anyhow!("{error}: remove the file, or set `address` under [underlay]")
            })?;
            (loaded.clone(), loaded)
        }
    };
    let (mut all, mut expiring) = (interfaces()?, Netlink::open()?.expiring_addresses()?);
    expiring.retain(IpAddr::is_ipv6);
    all.sort_by_key(|found| expiring.contains(&found.address));
    all.retain(|found| has_usable_family(found.address, config, former));
    let source = |target| source_towards(target).map(|source| lasting(source, &all, &expiring));
    let underlay = match pin {
        Some(pin) => {
            let within = |pin: &Pin| pin.select(&seeds.addresses, &all, source);
            let released = pin.released(&seeds.addresses).filter(|_| is_stranded);
            let name = pin.interface();

            within(&pin).or_else(|| within(&released?)).with_context(|| {
                format!(
                    "the underlay interface {name} is down or has no address: {}",
                    pin_hint(name)
                )
            })?
        }
        None => {
            let found = select(&config.underlay.address, &seeds.addresses, &all, source)?;
            seeds.review(found, &all)?
        }
    };
    Ok((Selected::new(underlay, config, public)?, loaded))
}

/// A named interface may have only its other family's address for a moment, as while DHCP is pending. The node
/// would stay there, where no peer reaches it.
fn has_usable_family(address: IpAddr, config: &NodeConfig, former: Option<&Selected>) -> bool {
    if !matches!(config.underlay.address, UnderlaySelector::Interface(_)) {
        return true;
    }

    let has_family = |other: IpAddr| other.is_ipv4() == address.is_ipv4();
    match former {
        Some(former) => has_family(former.underlay.address),
        None => {
            config.seeds.is_empty()
                || config.seeds.iter().any(|seed| seed.ip().is_none_or(has_family))
        }
    }
}

/// Replaces an `expiring` address, which the kernel prefers with IPv6 privacy extensions, by a stable one
/// in its /64.
fn lasting(source: IpAddr, all: &[InterfaceAddress], expiring: &[IpAddr]) -> IpAddr {
    let subnet = IpNetwork::new(source, 64).ok().filter(|_| expiring.contains(&source));
    let interface = all.iter().find(|found| found.address == source).map(|found| &found.interface);
    let stable = all.iter().find(|found| {
        Some(&found.interface) == interface
            && subnet.is_some_and(|subnet| subnet.contains(found.address))
            && !expiring.contains(&found.address)
    });
    stable.map_or(source, |found| found.address)
}

fn pin_hint(interface: &str) -> String {
    format!(
        "other nodes are unreachable until {interface} is back, unless the node can follow another \
         route to its seeds. To choose an interface, name it in `address` under [underlay] and \
         restart weftd"
    )
}

/// The state of the address in use.
enum AddressState {
    Same {
        routed_through: Option<String>,
        is_superseded: bool,
    },
    /// Its interface or MTU has changed, and the tunnel was reopened.
    Changed(Selected),
    Gone,
}

/// Whether the host reaches its seeds from another IPv6 prefix than that of `address`. After a
/// provider's change of prefix, the old address stays for hours without a route to it.
fn is_superseded(address: IpAddr, seeds: &[SocketAddr]) -> bool {
    let Some(prefix) = IpNetwork::new(address, 64).ok().filter(IpNetwork::is_ipv6) else {
        return false;
    };
    let seeds = seeds.iter().filter(|seed| seed.is_ipv6());
    let sources = Vec::from_iter(seeds.filter_map(|seed| source_towards(*seed).ok()));
    !sources.is_empty() && sources.iter().all(|source| !prefix.contains(*source))
}

/// Returns `own` if any of several lookups selects it. With a multipath route, each may take another uplink.
fn source_preferring(
    own: IpAddr,
    mut look_up: impl FnMut() -> io::Result<IpAddr>,
) -> io::Result<IpAddr> {
    for _ in 1..LOOKUPS_MAX {
        if look_up()? == own {
            return Ok(own);
        }
    }
    look_up()
}

/// Compares the address in use with the host's interfaces.
fn check(
    control: &mut Control,
    config: &NodeConfig,
    public: Option<IpAddr>,
    known: &Selected,
    seeds: &[SocketAddr],
) -> Result<AddressState> {
    let Underlay { address, interface, mtu } = &known.underlay;
    let inspect = || -> Result<(Selected, Vec<InterfaceAddress>)> {
        let all = interfaces()?;
        let found = select(&UnderlaySelector::Address(*address), &[], &all, source_towards);
        let found = found.ok().with_context(|| {
            let fix = match &config.underlay.address {
                UnderlaySelector::Auto => pin_hint(interface),
                UnderlaySelector::Address(fixed) if fixed == address => {
                    "restore it, or set another `address` under [underlay] and restart weftd".into()
                }
                selector @ (UnderlaySelector::Address(_)
                | UnderlaySelector::Interface(_)
                | UnderlaySelector::Cidr(_)) => {
                    format!("waiting for an address that matches `{selector}`")
                }
            };
            format!("the underlay address {address} is gone from this host: {fix}")
        })?;
        Ok((Selected::new(found, config, public)?, all))
    };
    let (found, all) = match inspect() {
        Ok(found) => found,
        Err(error) => {
            control.raise(UNDERLAY, error.to_string());
            return Ok(AddressState::Gone);
        }
    };
    control.clear(UNDERLAY);
    // A new prefix length does not concern the tunnel.
    if (Selected { subnet: known.subnet, ..found.clone() }) == *known {
        let source = |seed| source_preferring(*address, || source_towards(seed));
        let routed_through = routed_elsewhere(interface, seeds, &all, source);
        return Ok(AddressState::Same {
            routed_through,
            is_superseded: is_superseded(*address, seeds),
        });
    }
    if found.underlay.mtu == *mtu {
        let about: [(&str, &dyn ToString); 1] = [("interface", &found.underlay.interface)];
        let text = "underlay interface was recreated or renamed";
        control.events().emit(Code::UnderlayChanged, text, &about);
    } else {
        let about: [(&str, &dyn ToString); 2] = [("mtu", &found.underlay.mtu), ("before", mtu)];
        control.events().emit(Code::UnderlayChanged, "the underlay's MTU has changed", &about);
    }
    found.move_to(control);
    Ok(AddressState::Changed(found))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_multipath_route_keeps_the_uplink_in_use() {
        let own = IpAddr::from([192, 168, 2, 10]);
        let other = IpAddr::from([192, 168, 5, 10]);
        let mut balanced = [other, other, own].into_iter().cycle();

        assert_eq!(source_preferring(own, || Ok(balanced.next().unwrap())).unwrap(), own);
        assert_eq!(source_preferring(own, || Ok(other)).unwrap(), other);
    }

    #[test]
    fn a_privacy_address_gives_way_to_the_stable_one_of_its_subnet() {
        let addresses = ["fd01::1", "fd02::abcd", "fd02::1", "fd02::2", "fd03::abcd"]
            .map(|text| text.parse().unwrap());
        let [_, temporary, stable, second, lone] = addresses;
        let all = addresses.map(|address| InterfaceAddress {
            address,
            interface: "eth0".into(),
            mtu: 1500,
            is_up: true,
        });
        let chosen =
            [temporary, second, lone].map(|source| lasting(source, &all, &[temporary, lone]));
        assert_eq!(chosen, [stable, second, lone]);
    }
}
