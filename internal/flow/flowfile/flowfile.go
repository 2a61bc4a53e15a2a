// Package flowfile keeps a node's flows in a file, so that each flow keeps its backend and source port when the node is
// killed or upgraded. The data plane saves its flows to VIPs there, and the balancers their UDP flows.
package flowfile

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"net/netip"
	"os"
	"runtime"
	"runtime/debug"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/udp/udpflow"
)

// The flow file has a header and a slot for each flow. It is mapped into memory, so saving a
// flow takes no system call, and the file is current whenever the process is killed. Numbers
// are big-endian. A change of the layout needs a new magic.
const (
	magic      = "ovnd flows 1"
	usedAt     = len(magic) // 4 bytes: the number of slots that were ever used
	headerSize = usedAt + 4

	// A slot: protocol (1 byte; 0: the slot is free), state (1), flags (1), a spare byte,
	// initial sequence number (4), owner (8), three addresses (16 each), three ports (2 each).
	stateAt  = 1
	flagsAt  = 2
	isnAt    = 4
	ownerAt  = 8
	addrsAt  = 16
	portsAt  = addrsAt + 3*16
	slotSize = 72

	// maxSlots leaves room for the flows of the previous process beside the full tables of package vip and of udpflow.
	maxSlots = 2 * (65536 + udpflow.MaxFlows)
	fileSize = headerSize + maxSlots*slotSize
)

// Flags of a slot.
const (
	slotIPv6 = 1 << iota
	slotToVIP
	slotMixed // an IPv6 client of a published port has a backend of IPv4
)

// A Flow is the content of a slot.
type Flow struct {
	Owner           uint64 // see [OwnerOf]
	Protocol, State uint8
	ISN             uint32 // TCP's initial sequence number
	ToVIP           bool   // false: a direct flow from another source port, or one to a published port
	Client, Service netip.AddrPort
	Backend         netip.Addr
	SourcePort      uint16 // after NAT
}

// OwnerOf returns the value of [Flow.Owner] for the ID of a client's endpoint, or for the name of a balancer.
func OwnerOf(id string) uint64 {
	h := fnv.New64a()
	h.Write([]byte(id))
	return h.Sum64()
}

// put writes the flow to a free slot. It writes the protocol last, so a slot is either free or complete.
func (s *Flow) put(slot []byte) {
	slot[stateAt], slot[flagsAt] = s.State, 0
	if s.Backend.Is6() {
		slot[flagsAt] |= slotIPv6
	}
	if s.Client.Addr().Is6() != s.Backend.Is6() {
		slot[flagsAt] |= slotMixed
	}
	if s.ToVIP {
		slot[flagsAt] |= slotToVIP
	}
	binary.BigEndian.PutUint32(slot[isnAt:], s.ISN)
	binary.BigEndian.PutUint64(slot[ownerAt:], s.Owner)
	for i, end := range [...]netip.AddrPort{s.Client, s.Service, netip.AddrPortFrom(s.Backend, s.SourcePort)} {
		addr := end.Addr().As16()
		copy(slot[addrsAt+16*i:], addr[:])
		binary.BigEndian.PutUint16(slot[portsAt+2*i:], end.Port())
	}
	slot[0] = s.Protocol
}

// parseSlot returns the flow in a slot. ok is false for a free or damaged one.
func parseSlot(slot []byte) (s Flow, ok bool) {
	if slot[0] != encap.ProtocolTCP && slot[0] != encap.ProtocolUDP {
		return s, false
	}
	var ends [3]netip.AddrPort
	for i := range ends {
		addr := netip.AddrFrom16([16]byte(slot[addrsAt+16*i:])).Unmap()
		if addr.Is6() != (slot[flagsAt]&slotIPv6 != 0) && slot[flagsAt]&slotMixed == 0 {
			return s, false
		}
		ends[i] = netip.AddrPortFrom(addr, binary.BigEndian.Uint16(slot[portsAt+2*i:]))
	}
	return Flow{
		Owner: binary.BigEndian.Uint64(slot[ownerAt:]), Protocol: slot[0], State: slot[stateAt],
		ISN: binary.BigEndian.Uint32(slot[isnAt:]), ToVIP: slot[flagsAt]&slotToVIP != 0,
		Client: ends[0], Service: ends[1], Backend: ends[2].Addr(), SourcePort: ends[2].Port(),
	}, true
}

// A File is an open flow file. All methods are safe for concurrent
// use, and do nothing on a nil File.
type File struct {
	path   string
	failed func(error) // called once, if the file cannot be written

	mu       sync.Mutex
	mem      []byte // nil after close or a failure
	used     int
	free     []int
	slots    map[any]int
	previous map[uint64][]int // by owner: slots of the previous process that no table has taken yet
}

// Open opens or creates a flow file. It discards a file of another format.
func Open(path string, failed func(error)) (*File, error) {
	file, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600) //nolint:forbidigo // no flow outlives a power cut
	if err != nil {
		return nil, err
	}
	defer file.Close()
	head := make([]byte, len(magic))
	if _, err := file.ReadAt(head, 0); err != nil || string(head) != magic {
		if err := file.Truncate(0); err != nil {
			return nil, err
		}
		if _, err := file.WriteString(magic); err != nil {
			return nil, err
		}
	}
	if err := file.Truncate(int64(fileSize)); err != nil { // sparse
		return nil, err
	}
	mem, err := unix.Mmap(int(file.Fd()), 0, fileSize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return nil, fmt.Errorf("map %s: %w", path, err)
	}
	_ = unix.Madvise(mem, unix.MADV_RANDOM) // only saves the memory of read-ahead
	s := &File{path: path, failed: failed, mem: mem, slots: make(map[any]int), previous: make(map[uint64][]int)}
	s.access(s.loadLocked)
	return s, nil
}

func (s *File) loadLocked() {
	s.used = int(min(binary.BigEndian.Uint32(s.mem[usedAt:]), maxSlots))
	for i := s.used - 1; i >= 0; i-- {
		if saved, ok := parseSlot(s.slotLocked(i)); ok {
			s.previous[saved.Owner] = append(s.previous[saved.Owner], i)
		} else {
			s.free = append(s.free, i)
		}
	}
}

func (s *File) slotLocked(i int) []byte { return s.mem[headerSize+i*slotSize:][:slotSize] }

// access calls f with the lock held, unless the file is closed. On a full disk, a write to
// mapped memory raises SIGBUS. access then closes the file, and the process goes on.
func (s *File) access(f func()) {
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mem == nil {
		return
	}
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		r := recover()
		if r == nil {
			return
		}
		if _, isFault := r.(memoryFault); !isFault {
			panic(r)
		}
		s.previous = nil // the file is out of date
		s.failed(errors.Join(fmt.Errorf("%s cannot be written: its disk may be full", s.path), s.closeLocked()))
	}()
	f()
}

// A memoryFault is the value of a panic that [debug.SetPanicOnFault] asked for.
type memoryFault interface {
	runtime.Error
	Addr() uintptr
}

// Add saves a new flow. key is a pointer that identifies it in later calls.
func (s *File) Add(key any, saved Flow) {
	s.access(func() {
		if len(s.free) == 0 {
			if s.used == maxSlots {
				return
			}
			s.free = append(s.free, s.used)
			s.used++
			binary.BigEndian.PutUint32(s.mem[usedAt:], uint32(s.used))
		}
		i := s.free[len(s.free)-1]
		s.free = s.free[:len(s.free)-1]
		s.slots[key] = i
		saved.put(s.slotLocked(i))
	})
}

// Update saves a flow's new state. It calls state with the lock held, so that the last call saves the newest state.
func (s *File) Update(key any, state func() uint8) {
	s.access(func() {
		if i, ok := s.slots[key]; ok {
			s.slotLocked(i)[stateAt] = state()
		}
	})
}

// Remove frees a flow's slot.
func (s *File) Remove(key any) {
	s.access(func() {
		if i, ok := s.slots[key]; ok {
			delete(s.slots, key)
			s.freeLocked(i)
		}
	})
}

func (s *File) freeLocked(slots ...int) {
	for _, i := range slots {
		s.slotLocked(i)[0] = 0
	}
	s.free = append(s.free, slots...)
}

// Take removes and returns the flows that an owner had in the previous process.
func (s *File) Take(owner uint64) (flows []Flow) {
	s.access(func() {
		for _, i := range s.previous[owner] {
			if saved, ok := parseSlot(s.slotLocked(i)); ok {
				flows = append(flows, saved)
			}
		}
		s.freeLocked(s.previous[owner]...)
		delete(s.previous, owner)
	})
	return flows
}

// DropPrevious removes the flows of the previous process that no table has taken.
func (s *File) DropPrevious() {
	s.access(func() {
		for _, slots := range s.previous {
			s.freeLocked(slots...)
		}
		clear(s.previous)
	})
}

// Close closes the file. Later calls do nothing.
func (s *File) Close() (err error) {
	s.access(func() { err = s.closeLocked() })
	return err
}

// closeLocked removes the file, unless it still has flows of the previous process: if this process fails to start, the
// next process needs those flows.
func (s *File) closeLocked() error {
	err := unix.Munmap(s.mem)
	s.mem, s.slots = nil, nil
	if len(s.previous) > 0 {
		return err
	}
	return errors.Join(err, os.Remove(s.path))
}
