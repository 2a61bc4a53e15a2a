package vip

import (
	"bufio"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// A UDP server on all addresses must get its datagrams untranslated. If it connects its socket to a
// client, the kernel binds it to the address on the route to that client, and it no longer receives at
// the alias. No packet shows that, so an [Alias] reads the sandbox's list of sockets.

const (
	// boundTTL is how long the list is used for a port that it has, and unboundTTL for any other port,
	// whose server may be starting.
	boundTTL, unboundTTL = time.Second, 10 * time.Millisecond
	// A worker of the switch reads the list. It reads at most maxSockets of each family, and then
	// pauses pauseFactor times as long as that took.
	maxSockets  = 1024
	pauseFactor = 20
)

// A binding is the local address of a UDP socket. Of several sockets at a port the highest decides.
type binding uint8

const (
	unbound binding = iota
	aliasConnected
	wildcard
	aliasListening
	ownAddr
)

// udpSockets caches the bindings of a sandbox's UDP ports.
type udpSockets struct {
	addr, alias netip.Addr
	pid         func() int // nil: all ports count as unbound
	list        atomic.Pointer[socketList]
	reading     sync.Mutex
}

// A socketList is immutable.
type socketList struct {
	ports map[uint16]binding
	read  time.Time
	pause time.Duration
}

func (s *udpSockets) bindingOf(port uint16) binding {
	if s.pid == nil {
		return unbound
	}
	list := s.list.Load()
	if list == nil || list.isStale(port) {
		list = s.refresh(list)
	}
	return list.ports[port]
}

func (l *socketList) isStale(port uint16) bool {
	ttl := boundTTL
	if l.ports[port] == unbound {
		ttl = unboundTTL
	}
	return time.Since(l.read) > max(ttl, l.pause)
}

// refresh returns a list that is newer than stale.
func (s *udpSockets) refresh(stale *socketList) *socketList {
	s.reading.Lock()
	defer s.reading.Unlock()
	if list := s.list.Load(); list != stale {
		return list
	}
	began, ports := time.Now(), make(map[uint16]binding)
	for _, name := range []string{"udp", "udp6"} {
		s.read(fmt.Sprintf("/proc/%d/net/%s", s.pid(), name), ports)
	}
	list := &socketList{ports: ports, read: time.Now(), pause: min(pauseFactor*time.Since(began), boundTTL)}
	s.list.Store(list)
	return list
}

// read adds the sockets of a file like /proc/net/udp to ports. Package procfs would read all of them.
func (s *udpSockets) read(path string, ports map[uint16]binding) {
	file, err := os.Open(path)
	if err != nil {
		return // the sandbox has ended, or the kernel has no IPv6
	}
	defer func() { _ = file.Close() }()
	lines := bufio.NewScanner(file)
	lines.Scan() // the heading
	for n := 0; n < maxSockets && lines.Scan(); n++ {
		if fields := strings.Fields(lines.Text()); len(fields) > 2 {
			local, remote := parseProcAddr(fields[1]), parseProcAddr(fields[2])
			ports[local.Port()] = max(ports[local.Port()], s.classify(local.Addr(), remote.Port() != 0))
		}
	}
}

func (s *udpSockets) classify(local netip.Addr, connected bool) binding {
	switch {
	case local == s.addr:
		return ownAddr
	case local.IsUnspecified():
		return wildcard
	case local != s.alias:
		return unbound
	case connected:
		return aliasConnected
	}
	return aliasListening
}

// parseProcAddr parses ADDRESS:PORT in hexadecimal, where the address consists of 32-bit words in the
// machine's byte order. The result is not valid for any other text.
func parseProcAddr(text string) netip.AddrPort {
	words, number, _ := strings.Cut(text, ":")
	raw, _ := hex.DecodeString(words)
	for at := 0; at+4 <= len(raw); at += 4 {
		binary.NativeEndian.PutUint32(raw[at:], binary.BigEndian.Uint32(raw[at:]))
	}
	addr, _ := netip.AddrFromSlice(raw)
	port, _ := strconv.ParseUint(number, 16, 16)
	return netip.AddrPortFrom(addr.Unmap(), uint16(port))
}
