//go:build linux

// Package localswarm runs the nodes of a temporary swarm as processes on loopback addresses of this machine, for
// `ovnd test` and `ovnd demo`. No process and no file of a swarm outlives its owner, even after SIGKILL.
//
// Unpacked layers would survive neither an archiver nor git clean, so they are outside the image cache (unpacked.go).
// After a cache is deleted, the next run that uses the same directory removes its layers. A restored cache gets the
// mode 700. A temporary cache replaces it, with a warning, if it is another user's, or if users whom the umask excludes
// could write to it.
package localswarm

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"

	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/proc/proctree"
)

// Ports are the ports that each node binds on its own address.
type Ports struct{ Swarm, Gossip, DataPath uint16 }

// DefaultPorts are those of `ovnd up`.
var DefaultPorts = Ports{Swarm: 2377, Gossip: 7946, DataPath: 4789}

// maxAddresses is how many addresses Addrs tries.
const maxAddresses = 750

// MaxParentLength leaves room for a node's name and its sockets in the 107 bytes of a socket's path.
const MaxParentLength = 56

// Config configures a [Swarm].
type Config struct {
	// Self is the path of the ovnd program.
	Self string
	// Prefix begins the names of the swarm's directories.
	Prefix string
	// Parent is the directory for the swarm's own. Empty: the directory for temporary files, or /tmp if the
	// path of that is too long for sockets.
	Parent string
	// ImageParent is the directory for a second one, with the files of containers. Empty: there is none.
	ImageParent string
}

// A Swarm is a directory for nodes, and a guard process that cleans up if the owner is killed.
type Swarm struct {
	// Dir has a state directory and a log for each node.
	Dir string
	// ImageDir is the directory below Config.ImageParent, or empty.
	ImageDir string

	self  string
	dirs  []*ownedDir
	guard *proctree.Guard
}

// New creates a swarm without nodes, and removes the directories of killed ones. The caller calls Close or Keep.
func New(cfg Config) (_ *Swarm, err error) {
	s := &Swarm{self: cfg.Self}
	defer func() {
		if err != nil {
			err = errors.Join(err, s.Close())
		}
	}()
	if cfg.Parent == "" {
		cfg.Parent = tempDir()
	}
	if s.Dir, err = s.addDir(cfg.Parent, cfg.Prefix); err != nil {
		return nil, err
	}
	if cfg.ImageParent != "" {
		if s.ImageDir, err = s.addDir(cfg.ImageParent, cfg.Prefix); err != nil {
			return nil, err
		}
	}
	s.guard, err = startGuard(s.self, s.dirs)
	return s, err
}

// FitsSockets reports whether a swarm below parent has its sockets in its own directory, and so removes them.
func FitsSockets(parent string) bool {
	return len(parent) <= MaxParentLength && !strings.ContainsAny(parent, statedir.NotInSockets)
}

func tempDir() string {
	dir, err := filepath.Abs(os.TempDir())
	if err != nil || !FitsSockets(dir) {
		return "/tmp"
	}
	return dir
}

func (s *Swarm) addDir(parent, prefix string) (string, error) {
	removeAbandoned(parent, prefix)
	dir, err := newOwnedDir(parent, prefix)
	if err != nil {
		return "", fmt.Errorf("create a directory for the swarm: %w", err)
	}
	s.dirs = append(s.dirs, dir)
	return dir.path, nil
}

// Mark returns the environment variable, as NAME=VALUE, of the processes that end with the swarm. Their
// descendants end with it too.
func (s *Swarm) Mark() string { return markEnv + "=" + s.Dir }

// Current returns the directory of the swarm whose Mark this process has, or "".
func Current() string { return os.Getenv(markEnv) }

// Close kills the swarm's processes, waits for their end and removes its files.
func (s *Swarm) Close() (err error) {
	if s.Dir != "" {
		err = killMarked(s.Dir)
	}
	for _, dir := range s.dirs {
		err = errors.Join(err, dir.remove())
	}
	if s.guard != nil {
		s.guard.Dismiss()
	}
	s.dirs, s.guard = nil, nil
	return err
}

// Keep leaves the nodes running and their files in place.
func (s *Swarm) Keep() (err error) {
	s.guard.Dismiss()
	for _, dir := range s.dirs {
		err = errors.Join(err, dir.disown())
	}
	return err
}

// Addrs returns count addresses, from first on, on which the ports are free.
func (p Ports) Addrs(first netip.Addr, count int) (addrs []netip.Addr, err error) {
	for addr, tried := first, 0; tried < maxAddresses; addr, tried = addr.Next(), tried+1 {
		if addr.As4()[3] != 255 && p.FreeOn(addr) {
			addrs = append(addrs, addr)
		}
		if len(addrs) == count {
			return addrs, nil
		}
	}
	return nil, fmt.Errorf("ports %d, %d and %d are not free on the addresses of 127.0.0.0/8: check that the interface lo is up, and that no program, such as a Docker node, has them on all addresses", p.Swarm, p.Gossip, p.DataPath)
}

// FreeOn reports whether a node could bind the ports on an address.
func (p Ports) FreeOn(addr netip.Addr) bool {
	tcpIsFree := TCPFree(addr, p.Swarm) && TCPFree(addr, p.Gossip)
	return tcpIsFree && udpFree(addr, p.Gossip) && udpFree(addr, p.DataPath)
}

// TCPFree reports whether a program could listen on a port.
func TCPFree(addr netip.Addr, port uint16) bool {
	return opened(net.ListenTCP("tcp4", net.TCPAddrFromAddrPort(netip.AddrPortFrom(addr, port))))
}

func udpFree(addr netip.Addr, port uint16) bool {
	return opened(net.ListenUDP("udp4", net.UDPAddrFromAddrPort(netip.AddrPortFrom(addr, port))))
}

func opened(socket io.Closer, err error) bool { return err == nil && socket.Close() == nil }
