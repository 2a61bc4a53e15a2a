package cluster

import (
	"cmp"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/moby/moby/api/types/swarm"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/ca"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/cluster/swarmkithooks"
	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/disk/jsonfile"
	"github.com/ovnd/ovnd/internal/disk/statedir"
)

const (
	startFile = statedir.SwarmStartFile
	lockFile  = "lock"
	lockText  = "ovnd\n"
	// nodeCert exists once this node is a member of a swarm.
	nodeCert = statedir.NodeCert

	// raftSpace is what a new manager needs from the start: the log, and some space for
	// snapshots, certificates and the task database.
	raftSpace = 3 * swarmkithooks.WALSegment
)

// A startConfig has the settings for a start of the SwarmKit node. The exported fields
// are saved in the state directory for the next start.
type startConfig struct {
	ListenAddr    netip.AddrPort
	AdvertiseAddr netip.AddrPort
	DataPathAddr  netip.Addr
	DataPathPort  uint16
	// Fixed marks an AdvertiseAddr that the user chose. The node keeps it even while
	// the machine does not have it, for example before a VPN is up.
	Fixed bool `json:",omitempty"`
	// Interface is the network interface that the user chose for AdvertiseAddr.
	Interface string `json:",omitempty"`
	// Home is the address from which a manager has moved by itself, while no other node has followed it.
	Home netip.Addr `json:",omitzero"`
	// Joining is the manager of an unfinished join.
	Joining string `json:",omitempty"`
	// JoinedBy is the entry: the host and port by which this node joined. Earlier versions
	// saved it only if the host was a name.
	JoinedBy string `json:",omitempty"`
	// JoinOption is Config.JoinAddr of the last start that had one. A restart with the same
	// options does not undo SetEntry.
	JoinOption string `json:",omitempty"`
	// AdvertiseName is the host name whose address AdvertiseAddr has.
	AdvertiseName string `json:",omitempty"`
	// Expelled marks a node that was removed from its swarm. All other fields are
	// empty. The name is part of the file format.
	Expelled bool `json:",omitempty"`
	// Left marks a node that has left its swarm. It stays outside of any after a restart,
	// unless ForgetLeft was called.
	// The addresses are those that it had.
	Left bool `json:",omitempty"`

	joinAddr, joinToken string
	availability        swarm.NodeAvailability
	addrPool            []netip.Prefix
	subnetSize          uint32
	forceNewCluster     bool
	offline             bool           // see resume
	awaited             string         // the address or interface that an offline node lacks, unless it has no network at all
	former              netip.AddrPort // AdvertiseAddr of the last run, if it has changed
}

// A stateDir is the directory with the state of SwarmKit and of this package.
type stateDir struct {
	path string
	lock *os.File

	writing sync.Mutex // held while a file is read, changed and replaced

	// key is the swarm's unlock key. It is not stored in the directory.
	key atomic.Pointer[[]byte]
	// synced has SwarmKit's files as of the last syncFiles; nil: none yet.
	synced atomic.Pointer[filesStamp]
}

// openState creates the directory if necessary, locks it against a second node and checks
// that it is writable.
func openState(path string) (*stateDir, error) {
	if err := atomicfile.MkdirAll(path, 0o700); err != nil {
		return nil, fmt.Errorf("state directory: %w: choose another with --state-dir", err)
	}
	if err := os.Chmod(path, 0o700); err != nil { // it may have existed
		return nil, fmt.Errorf("state directory: %w: choose another with --state-dir", err)
	}
	f, err := os.OpenFile(filepath.Join(path, lockFile), os.O_RDWR|os.O_CREATE|syscall.O_CLOEXEC, 0o600) //nolint:forbidigo // a lock
	if err != nil {
		return nil, fmt.Errorf("state directory %s cannot be written: %w: repair it or choose another with --state-dir", path, err)
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		f.Close()
		return nil, fmt.Errorf("state directory %s is in use by another ovnd (%w): stop that node or choose another directory with --state-dir", path, err)
	}
	d := &stateDir{path: path, lock: f}
	// On a full disk a file can be opened but not written.
	if _, err := f.WriteAt([]byte(lockText), 0); err != nil {
		d.close()
		return nil, fmt.Errorf("state directory %s cannot be written: %w: free space there or choose another with --state-dir", path, err)
	}
	return d, nil
}

// privateDir creates a directory that only this user can enter, or checks an existing one.
func privateDir(path string) error {
	if err := atomicfile.MkdirAll(path, 0o700); err != nil {
		return err
	}
	fi, err := os.Stat(path)
	if err != nil {
		return err
	}
	if mode := fi.Mode().Perm(); mode&0o077 != 0 {
		return fmt.Errorf("directory %s can be entered by other users (mode %#o), who could control the swarm: chmod 700 it or choose another", path, mode)
	}
	return nil
}

// syncLock writes the lock file to the disk.
func (d *stateDir) syncLock() error {
	_, err := d.lock.WriteAt([]byte(lockText), 0)
	return cmp.Or(err, atomicfile.Sync(d.file(lockFile)))
}

func (d *stateDir) close() { d.lock.Close() }

func (d *stateDir) file(name string) string { return filepath.Join(d.path, name) }

// hasMembership reports whether the directory contains a membership of a swarm.
func (d *stateDir) hasMembership() (bool, error) {
	_, err := os.Stat(d.file(nodeCert))
	if errors.Is(err, fs.ErrNotExist) {
		return statedir.HasSwarmState(d.path), nil
	}
	return err == nil, err
}

// isWorker reports whether the node has a certificate, and that of a worker.
func (d *stateDir) isWorker() bool {
	text, _ := os.ReadFile(d.file(nodeCert))
	block, _ := pem.Decode(text)
	if block == nil {
		return false
	}
	cert, err := x509.ParseCertificate(block.Bytes)
	return err == nil && slices.Contains(cert.Subject.OrganizationalUnit, ca.WorkerRole)
}

func (d *stateDir) load() (s startConfig, err error) {
	if err = jsonfile.Load(d.file(startFile), &s); errors.Is(err, jsonfile.ErrDamaged) {
		err = fmt.Errorf("%w; remove it, and start the node with --advertise-addr unless the node used the default address", err)
	}
	return s, err
}

// save writes the result of latest. It calls latest under a lock, so that concurrent
// calls never overwrite newer values with older ones.
func (d *stateDir) save(latest func() startConfig) error {
	d.writing.Lock()
	defer d.writing.Unlock()
	return jsonfile.Save(d.file(startFile), latest())
}

// peersFile is SwarmKit's list of managers.
const peersFile = statedir.PeersFile

// peers returns the managers that the node knew when it ran last.
func (d *stateDir) peers() (peers []swarmapi.Peer, err error) {
	if err := jsonfile.Load(d.file(peersFile), &peers); err != nil {
		return nil, err
	}
	return peers, nil
}

// forgetSelf removes this node's addresses from SwarmKit's list of managers. Otherwise
// the agent of a restarting manager connects to its own TCP port before the port is
// open, and loses a second. Without the addresses it waits for the local manager.
func (d *stateDir) forgetSelf(own ...netip.AddrPort) error {
	return d.editPeers(func(peers []swarmapi.Peer) []swarmapi.Peer {
		return slices.DeleteFunc(peers, func(p swarmapi.Peer) bool {
			return slices.ContainsFunc(own, func(a netip.AddrPort) bool { return p.Addr == a.String() })
		})
	})
}

// knowEntry adds the entry to SwarmKit's list of managers if that is empty. A worker would wait for ever, and a
// manager without a raft log would start a second swarm.
func (d *stateDir) knowEntry(entry string) error {
	return d.editPeers(func(peers []swarmapi.Peer) []swarmapi.Peer {
		if len(peers) == 0 && entry != "" && statedir.HasSwarmState(d.path) && !d.holdsCA() {
			return []swarmapi.Peer{{Addr: entry}}
		}
		return peers
	})
}

// editPeers changes SwarmKit's list of managers; SwarmKit must not run.
func (d *stateDir) editPeers(edit func([]swarmapi.Peer) []swarmapi.Peer) error {
	d.writing.Lock()
	defer d.writing.Unlock()
	peers, err := d.peers()
	if err != nil {
		return err
	}
	n := len(peers)
	peers = edit(peers)
	if len(peers) == n {
		return nil
	}
	return jsonfile.Save(d.file(peersFile), peers)
}

// clear deletes the membership, but no other files in the directory. If next says that the node has left or was
// removed, it replaces the saved configuration.
func (d *stateDir) clear(next startConfig) error {
	d.key.Store(nil)
	if !next.Left && !next.Expelled {
		return cmp.Or(statedir.ClearSwarm(d.path), atomicfile.RemoveCache(d.file(startFile)))
	}
	// The mark comes first, or a power cut would leave a node that starts a new swarm. A member ignores the mark.
	if last, err := d.load(); err == nil && statedir.HasSwarmState(d.path) {
		last.Left, last.Expelled = next.Left, next.Expelled
		_ = d.save(func() startConfig { return last }) // a full disk has room after Clear
	}
	if err := statedir.ClearSwarm(d.path); err != nil {
		return err
	}
	return d.save(func() startConfig { return next })
}

// checkSpace returns an error if the disk has no room for a manager's raft log. etcd would
// end the process instead.
func (d *stateDir) checkSpace() error {
	if d.has("raft") {
		return nil // preallocated already
	}
	var st unix.Statfs_t
	if err := unix.Statfs(d.path, &st); err != nil {
		return fmt.Errorf("state directory %s: %w", d.path, err)
	}
	if free := st.Bavail * uint64(st.Bsize); free < raftSpace {
		return fmt.Errorf("state directory %s has %d MB free and a manager's raft log needs %d MB: free space there or choose another with --state-dir", d.path, free>>20, raftSpace>>20)
	}
	return nil
}

// has reports whether the directory has a file or directory of this name.
func (d *stateDir) has(name string) bool {
	_, err := os.Stat(d.file(name))
	return err == nil
}
