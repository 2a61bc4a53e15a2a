package statedir

import (
	"crypto/sha256"
	"fmt"
	"io/fs"
	"math/big"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/disk/jsonfile"
)

// This file inspects, marks and clears the directory with a node's swarm state, without linking SwarmKit.
// Package cluster owns the files.

// Files in the directory.
const (
	SwarmStartFile = "ovnd-node.json"
	PeersFile      = "state.json" // SwarmKit's list of managers
	// NodeCert exists once the node is a member of a swarm.
	NodeCert  = "certificates/swarm-node.crt"
	NodeKey   = "certificates/swarm-node.key"
	TasksFile = "worker/tasks.db" // the agent's database
	RootCert  = "certificates/swarm-root-ca.crt"
	// UnprintedKeys exists from the change of the unlock key until a command has printed the new key.
	UnprintedKeys = "certificates/.unprinted-swarm-keys"
	// StoppedTasksFile has a line with the ID of each task that the node has stopped, or has begun to drain, at the
	// end of its last run. The managers still consider these tasks running.
	StoppedTasksFile = "ovnd-stopped-tasks"
)

// ClearSwarm deletes the membership, but no other files in the directory. SwarmStartFile stays.
func ClearSwarm(dir string) error {
	// The agent's database can be made again, so the membership ends in one step, with the certificate: see HasSwarmState.
	// After an interruption, the next start removes the rest.
	for _, name := range []string{TasksFile, NodeCert} {
		if err := atomicfile.Remove(filepath.Join(dir, name)); err != nil {
			return err
		}
	}
	return Swarm.Clear(dir, os.RemoveAll, "certificates", "raft", "worker", PeersFile)
}

// HasRaftLog reports whether the directory is a manager's. A demoted node has raft's directory, but no log.
func HasRaftLog(dir string) bool {
	segments, _ := fs.Glob(os.DirFS(dir), "raft/wal*/*.wal") // the pattern is valid
	return len(segments) > 0
}

// HasUnprintedKey reports whether the unlock key has changed, but the manager still starts with the former key, or without a key.
func HasUnprintedKey(dir string) bool {
	info, err := os.Stat(filepath.Join(dir, UnprintedKeys))
	return err == nil && info.Size() > 0
}

// SaveStoppedTasks writes StoppedTasksFile, unless there are no IDs.
func SaveStoppedTasks(dir string, ids []string) {
	if len(ids) > 0 {
		_ = atomicfile.WriteCache(filepath.Join(dir, StoppedTasksFile), []byte(strings.Join(ids, "\n")+"\n")) // else they count as failed
	}
}

// DefaultSwarmPort is the TCP port of managers.
const DefaultSwarmPort = 2377

// ManagerAddr returns the address of a manager, with DefaultSwarmPort if hostport has no port.
func ManagerAddr(hostport string) string {
	if _, _, err := net.SplitHostPort(hostport); err == nil {
		return hostport
	}
	return net.JoinHostPort(strings.Trim(hostport, "[]"), strconv.Itoa(DefaultSwarmPort))
}

// HasSwarmState reports whether the directory contains a membership of a swarm. A membership that has lost only its certificate
// counts too, or the next start would delete the raft log: SwarmKit creates its database after the certificate.
func HasSwarmState(dir string) bool {
	has := func(name string) bool {
		_, err := os.Stat(filepath.Join(dir, name))
		return err == nil
	}
	return has(NodeCert) || has(NodeKey) && has(TasksFile)
}

// SwarmAddrs are the addresses of a member's last run.
type SwarmAddrs struct {
	AdvertiseAddr, ListenAddr netip.AddrPort
	DataPathAddr              netip.Addr
	Interface                 string // that the user chose for AdvertiseAddr
}

// LastSwarmAddrs returns zero values for a node that is in no swarm.
func LastSwarmAddrs(dir string) (last SwarmAddrs) {
	if !HasSwarmState(dir) || !read(dir, SwarmStartFile, &last) {
		return SwarmAddrs{}
	}
	return last
}

// ReachableAddr returns an address other than loopback on which the node listens when it returns to its swarm, or
// the zero Addr.
func ReachableAddr(dir string) netip.Addr {
	last := LastSwarmAddrs(dir)
	for _, addr := range []netip.Addr{last.AdvertiseAddr.Addr(), last.ListenAddr.Addr(), last.DataPathAddr} {
		if addr.IsValid() && !addr.IsLoopback() {
			return addr
		}
	}
	return netip.Addr{}
}

// MarkSwarmLeft makes a node without state stay outside of any swarm the next time it starts.
func MarkSwarmLeft(dir string) error {
	if err := atomicfile.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	return atomicfile.Write(filepath.Join(dir, SwarmStartFile), []byte(`{"Left":true}`))
}

// ForgetSwarmLeft makes a node that has left its swarm start a new one the next time it starts.
func ForgetSwarmLeft(dir string) error {
	var last struct{ Left bool }
	if !read(dir, SwarmStartFile, &last) || !last.Left || HasSwarmState(dir) {
		return nil // an error comes again when the node starts
	}
	return atomicfile.Remove(filepath.Join(dir, SwarmStartFile))
}

// HasJoined reports whether the directory belongs to the swarm of a join token and a manager's
// address. The token has a digest of the swarm's CA. After a rotation of the CA the manager's address
// decides.
func HasJoined(dir, token, manager string) bool {
	root, err := os.ReadFile(filepath.Join(dir, RootCert))
	if err != nil {
		return false
	}
	digest := sha256.Sum256(root)
	if strings.Contains(token, fmt.Sprintf("-%050s-", new(big.Int).SetBytes(digest[:]).Text(36))) {
		return true
	}
	var peers []peer
	if !read(dir, PeersFile, &peers) || len(peers) == 0 {
		return false
	}
	manager = ManagerAddr(manager)
	if addr, err := net.ResolveTCPAddr("tcp", manager); err == nil {
		manager = addr.String()
	}
	return slices.Contains(peers, peer{Addr: manager})
}

// A peer is a manager in PeersFile.
type peer struct {
	Addr string `json:"addr"`
}

// read decodes a JSON file, and reports whether that succeeded.
func read(dir, name string, v any) bool { return jsonfile.Read(filepath.Join(dir, name), v) == nil }
