//! A network that can be split in two, as a real one: the same address works on one side and is
//! silent on the other, and not even a close crosses.
//!
//! A [`Proxy`](ringlock_test_support::proxy::Proxy) for each side cannot do that. Views, sentinels
//! and replicas pass addresses on, so both sides must use the same ones, and the side of a
//! connection must follow from the process that opened it. That needs Linux.

use std::collections::{BTreeMap, HashMap};
use std::ffi::OsString;
use std::sync::Arc;
use std::{fs, io};

use parking_lot::Mutex;
use ringlock_test_support::process::free_port;
use ringlock_test_support::proxy::Target;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::watch;

use crate::server::HOST;

/// The threads that forward bytes, and those that look for callers. On a busy machine, one thread gets too
/// small a share of the CPU for a hundred connections per second. Without a limit, a backlog would take over.
const THREADS: usize = 6;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    /// With the primary that is replaced.
    Old,
    New,
}

/// A listening process, and its own port, which only the test itself uses.
#[derive(Clone, Copy, Debug)]
pub(super) struct Endpoint {
    pub(super) pid: u32,
    pub(super) port: u16,
}

/// A public port, and where it leads on each side.
#[derive(Clone, Debug)]
pub(super) struct Address {
    pub(super) port: u16,
    leads_to: [Target<Endpoint>; 2],
}

impl Address {
    /// Routes the new connections of one side to `endpoint`.
    pub(super) fn move_to(&self, side: Side, endpoint: Endpoint) {
        self.leads_to[side as usize].set(endpoint);
    }
}

#[derive(Clone, Default)]
struct State {
    sides: BTreeMap<u32, Side>,
    owners: Owners,
    is_split: bool,
}

/// All its connections end on drop.
pub(super) struct Network {
    state: watch::Sender<State>,
    /// Its own, so that the load on the testbed's router delays no packet.
    runtime: Runtime,
}

impl Network {
    pub(super) fn new() -> Self {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        builder
            .worker_threads(THREADS)
            .max_blocking_threads(THREADS);
        let runtime = builder.enable_all().build();
        Self {
            state: watch::Sender::default(),
            runtime: runtime.expect("a runtime"),
        }
    }

    /// Puts a process on a side. One that was never placed reaches nothing.
    pub(super) fn place(&self, pid: u32, side: Side) {
        self.state.send_modify(|state| {
            state.sides.insert(pid, side);
        });
    }

    /// Forgets a process that has ended.
    pub(super) fn remove(&self, pid: u32) {
        self.state.send_modify(|state| {
            state.sides.remove(&pid);
            state.owners.0.lock().retain(|_, owner| *owner != pid);
        });
    }

    pub(super) fn split(&self) {
        self.state.send_modify(|state| state.is_split = true);
    }

    /// Delivers what was held back, as TCP would.
    pub(super) fn heal(&self) {
        self.state.send_modify(|state| state.is_split = false);
    }

    /// Opens a new address for `endpoint`.
    pub(super) fn publish(&self, endpoint: Endpoint) -> Address {
        self.publish_on(free_port(HOST), endpoint)
    }

    /// Like [`Self::publish`], for a process that had to know its public port before it started.
    pub(super) fn publish_on(&self, port: u16, endpoint: Endpoint) -> Address {
        let leads_to = [(); 2].map(|()| Target::new(endpoint));
        let address = Address { port, leads_to };
        let listener = self.runtime.block_on(TcpListener::bind((HOST, port)));
        let listener = listener.expect("a reserved port");
        let (served, state) = (address.clone(), self.state.subscribe());
        self.runtime.spawn(async move {
            loop {
                if let Ok((client, _)) = listener.accept().await {
                    tokio::spawn(serve(client, served.clone(), state.clone()));
                }
            }
        });
        address
    }
}

/// The two ends of a connection.
#[derive(Clone)]
struct Link {
    state: watch::Receiver<State>,
    caller: u32,
    /// Where the caller was at first. Its last bytes and its close outlive its process.
    side: Side,
    callee: u32,
}

impl Link {
    /// Waits until no partition separates the ends. Returns whether one did.
    async fn wait_until_whole(&mut self) -> bool {
        let mut was_split = false;
        let is_whole = |state: &State| {
            let side = state.sides.get(&self.caller).unwrap_or(&self.side);
            let is_split = state.is_split && *side != state.sides[&self.callee];
            was_split |= is_split;
            !is_split
        };
        drop(self.state.wait_for(is_whole).await);
        was_split
    }
}

async fn serve(
    mut client: TcpStream,
    address: Address,
    mut state: watch::Receiver<State>,
) -> io::Result<()> {
    let ports = (client.peer_addr()?.port(), address.port);
    let caller = find_caller(ports, &mut state).await;
    let (caller, side) = caller.ok_or(io::ErrorKind::NotFound)?;
    let endpoint = address.leads_to[side as usize].get();
    let mut link = Link {
        state,
        caller,
        side,
        callee: endpoint.pid,
    };
    // A real network would not have established this connection, so its bytes never arrive.
    if link.wait_until_whole().await {
        return Ok(());
    }
    let mut server = TcpStream::connect((HOST, endpoint.port)).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let ((from_client, to_client), (from_server, to_server)) = (client.split(), server.split());
    tokio::select! {
        () = forward(from_client, to_server, link.clone()) => {}
        () = forward(from_server, to_client, link) => {}
    }
    Ok(())
}

/// Forwards bytes one way, until a close can be passed on.
async fn forward(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>, mut link: Link) {
    let mut buffer = vec![0; 16 * 1024];
    loop {
        let read = from.read(&mut buffer).await.unwrap_or(0);
        link.wait_until_whole().await;
        if read == 0 || to.write_all(&buffer[..read]).await.is_err() {
            return;
        }
    }
}

/// Returns the placed process that has the socket with these local and remote ports.
async fn find_caller(ports: (u16, u16), state: &mut watch::Receiver<State>) -> Option<(u32, Side)> {
    loop {
        inode(ports)?;
        let State { sides, owners, .. } = state.borrow_and_update().clone();
        let search = move || {
            // A caller that has given up meanwhile would cost a search of every process.
            let socket = format!("socket:[{}]", inode(ports)?).into();
            // Most connections come from the latest jobs.
            let mut unread = sides.keys().rev();
            loop {
                if let Some(pid) = owners.get(&socket) {
                    return Some((pid, *sides.get(&pid)?));
                }
                owners.read(*unread.next()?);
            }
        };
        if let Some(caller) = tokio::task::spawn_blocking(search).await.ok()? {
            return Some(caller);
        }
        // The caller has closed its socket, or has not been placed yet.
        state.changed().await.ok()?;
    }
}

/// The processes of the files that were seen so far. A job opens several connections at once, and
/// a search for each would fall behind on a busy machine.
#[derive(Clone, Default)]
struct Owners(Arc<Mutex<HashMap<OsString, u32>>>);

impl Owners {
    fn read(&self, pid: u32) {
        let files = fs::read_dir(format!("/proc/{pid}/fd"));
        let files = files.into_iter().flatten().flatten();
        let names = files.filter_map(|file| fs::read_link(file.path()).ok());
        let found: Vec<_> = names.map(|name| (name.into(), pid)).collect();
        self.0.lock().extend(found);
    }

    fn get(&self, name: &OsString) -> Option<u32> {
        self.0.lock().get(name).copied()
    }
}

/// Returns the inode of the open socket with these ports, by sock_diag(7). Reading `/proc/net/tcp`
/// instead takes 10 ms, which is too slow for the connections of several jobs.
#[cfg(all(target_os = "linux", feature = "cli"))]
fn inode((local, remote): (u16, u16)) -> Option<u32> {
    use rustix::net::{AddressFamily, SocketType, netlink, socket};

    const SOCK_DIAG_BY_FAMILY: u16 = 20;
    const INODE_OFFSET: usize = 84;
    let host = [127, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    let request: [&[u8]; 12] = [
        // `nlmsghdr`: length, type, NLM_F_REQUEST, no sequence number and port.
        &72_u32.to_ne_bytes(),
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &1_u16.to_ne_bytes(),
        &[0; 8],
        // `inet_diag_req_v2`: AF_INET and TCP, any state, both ends, any interface, no cookie.
        &[2, 6, 0, 0],
        &[0xff; 4],
        &local.to_be_bytes(),
        &remote.to_be_bytes(),
        &host,
        &host,
        &[0; 4],
        &[0xff; 8],
    ];
    let protocol = Some(netlink::SOCK_DIAG);
    let kernel = socket(AddressFamily::NETLINK, SocketType::DGRAM, protocol).expect("sock_diag");
    let mut reply = [0; 512];
    rustix::io::write(&kernel, &request.concat()).expect("a request");
    rustix::io::read(&kernel, &mut reply).expect("a reply");
    let inode = u32::from_ne_bytes(*reply[INODE_OFFSET..].first_chunk()?);
    (reply[4..6] == SOCK_DIAG_BY_FAMILY.to_ne_bytes() && inode != 0).then_some(inode)
}

#[cfg(not(all(target_os = "linux", feature = "cli")))]
fn inode(_: (u16, u16)) -> Option<u32> {
    panic!("partitions need Linux and the feature `cli`")
}
