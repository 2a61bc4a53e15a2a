//go:build linux

package doctor

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/user"
	"path/filepath"
	"strconv"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/diagnose"
	"github.com/ovnd/ovnd/internal/proc/proctree"
)

// ports checks the node's ports by listening on them, and finds the programs that use
// them.
func (h *host) ports(ctx context.Context) []diagnose.Finding {
	if h.cfg.Roaming {
		return []diagnose.Finding{ok("ports", "none needed: the node is behind NAT or a firewall, and opens all connections itself")}
	}
	findings := make([]diagnose.Finding, 0, 4)
	for _, p := range []struct {
		number         uint16
		protocol, what string
	}{
		{h.cfg.Control, "tcp", "managers"},
		{h.cfg.Gossip, "tcp", "gossip"},
		{h.cfg.Gossip, "udp", "gossip"},
		{h.cfg.DataPath, "udp", "VXLAN"},
	} {
		findings = append(findings, h.port(ctx, netip.AddrPortFrom(h.cfg.Addr, p.number), p.protocol, p.what))
	}
	return findings
}

func (h *host) port(ctx context.Context, at netip.AddrPort, protocol, what string) diagnose.Finding {
	check := fmt.Sprintf("port %d/%s", at.Port(), protocol)
	err := listen(at, protocol)
	switch {
	case err == nil:
		return ok(check, "free at %s (%s)", at.Addr(), what)
	case errors.Is(err, unix.EADDRNOTAVAIL):
		return fail(check, "name an address of this machine: --advertise-addr ADDR", "%s is not an address of this machine", at.Addr())
	case !errors.Is(err, unix.EADDRINUSE):
		return fail(check, "", "%s: %v", what, err)
	}
	by := h.owner(ctx, at, protocol)
	if by.pid != 0 && by.pid == h.cfg.NodePID {
		return ok(check, "used by the running node (pid %d)", by.pid)
	}
	return fail(check, h.freePort(at.Port(), by), "used at %s by %s: a node needs it for %s", at.Addr(), by, what)
}

// listen opens a port for a moment.
func listen(at netip.AddrPort, protocol string) error {
	if protocol == "tcp" {
		l, err := net.ListenTCP("tcp", net.TCPAddrFromAddrPort(at))
		if err != nil {
			return err
		}
		return l.Close()
	}
	c, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(at))
	if err != nil {
		return err
	}
	return c.Close()
}

// freePort returns how to free a port, or how to do without it.
func (h *host) freePort(port uint16, by owner) string {
	end := "stop that program"
	switch {
	case by.pid != 0:
		end = fmt.Sprintf("kill %d", by.pid)
	case by.device != "":
		end = "sudo ip link del " + by.device
	}
	switch {
	case port == h.cfg.DataPath:
		return end + ", or give a new swarm another port: ovnd up --data-path-port 4790"
	case !by.everywhere:
		return end + ", or give the node another address: ovnd up --advertise-addr ADDR"
	case port == h.cfg.Control:
		return end + fmt.Sprintf(", or give the node another port: ovnd up --advertise-addr %s", netip.AddrPortFrom(h.cfg.Addr, port+1))
	}
	return end + ", or run the node in a container or network namespace: that program listens on all addresses, and every node of a swarm uses this port"
}

// An owner is the program that has a socket, as far as this user can find out.
type owner struct {
	pid        int // 0: another user's process
	command    string
	uid        string // empty: no socket was found
	device     string // the kernel's device that has the socket, if it is not a process
	everywhere bool   // the socket is bound to all addresses
}

func (o owner) String() string {
	switch {
	case o.pid != 0:
		return fmt.Sprintf("%s (pid %d)", o.command, o.pid)
	case o.device != "":
		return "the kernel's VXLAN device " + o.device
	case o.uid == "":
		return "a program in another namespace or of another user"
	}
	name := "user " + o.uid
	if u, err := user.LookupId(o.uid); err == nil {
		name = "user " + u.Username
	}
	return "a program of " + name
}

// owner returns the program that listens on an address, or at all addresses.
func (h *host) owner(ctx context.Context, at netip.AddrPort, protocol string) owner {
	for _, s := range h.listeners(protocol) {
		addr, _ := netip.AddrFromSlice(s.LocalAddr) // it has 4 or 16 bytes
		addr = addr.Unmap()
		covers := addr == at.Addr() || addr.IsUnspecified()
		if s.LocalPort != uint64(at.Port()) || !covers {
			continue
		}
		o := owner{uid: strconv.FormatUint(s.UID, 10), everywhere: addr.IsUnspecified()}
		o.pid, o.command = h.holder(ctx, s.Inode)
		if o.pid == 0 && protocol == "udp" {
			o.device = vxlanAt(at.Port())
		}
		return o
	}
	return owner{}
}

// listeners returns the UDP sockets or the listening TCP sockets, as far as they can be read.
func (h *host) listeners(protocol string) procfs.NetIPSocket {
	dir := filepath.Join(h.root, "proc")
	if protocol == "udp" {
		return proctree.UDPSockets(dir)
	}
	all, _ := proctree.TCPSockets(dir) // some may be missing
	var found procfs.NetIPSocket
	for _, s := range all {
		if s.St == unix.BPF_TCP_LISTEN {
			found = append(found, s)
		}
	}
	return found
}

// holder returns the process that has a socket open, if this user may list its
// descriptors.
func (h *host) holder(ctx context.Context, inode uint64) (pid int, command string) {
	want := fmt.Sprintf("socket:[%d]", inode)
	processes, err := filepath.Glob(filepath.Join(h.root, "proc/[0-9]*"))
	if err != nil {
		return 0, ""
	}
	for _, dir := range processes {
		if ctx.Err() != nil {
			return 0, ""
		}
		descriptors, err := os.ReadDir(filepath.Join(dir, "fd"))
		if err != nil {
			continue // another user's, or gone
		}
		for _, fd := range descriptors {
			if to, err := os.Readlink(filepath.Join(dir, "fd", fd.Name())); err == nil && to == want {
				pid, _ := strconv.Atoi(filepath.Base(dir))
				comm, _ := os.ReadFile(filepath.Join(dir, "comm"))
				return pid, string(bytes.TrimSpace(comm))
			}
		}
	}
	return 0, ""
}
