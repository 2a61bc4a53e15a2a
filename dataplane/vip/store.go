package vip

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"runtime"
	"runtime/debug"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/encap"
)

// The flow file has a header and a slot for each flow. It is mapped into memory, so saving a
// flow takes no system call, and the file is current whenever the process is killed. Numbers
// are big-endian. A change of the layout needs a new storeMagic.
const (
	storeMagic = "ovnd flows 1"
	usedAt     = len(storeMagic) // 4 bytes: the number of slots that were ever used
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

	// maxSlots leaves room for the flows of the previous process beside a full table.
	maxSlots  = 2 * maxFlows
	storeSize = headerSize + maxSlots*slotSize
)

// Flags of a slot.
const (
	slotIPv6 = 1 << iota
	slotToVIP
)

// savedStates are the bits of a flow's state that a slot has.
const savedStates = finOut | finIn | reset | exact | replied

// A savedFlow is the content of a slot.
type savedFlow struct {
	owner           uint64 // hash of the ID of the client's endpoint
	protocol        uint8
	state           uint32
	isn             uint32
	toVIP           bool // false: a direct flow from another source port, see Table.outClash
	client, service netip.AddrPort
	backend         netip.Addr
	sourcePort      uint16 // after NAT
}

// put writes a free slot. The protocol comes last, so a slot is either free or complete.
func (s *savedFlow) put(slot []byte) {
	slot[stateAt], slot[flagsAt] = byte(s.state&savedStates), 0
	if s.backend.Is6() {
		slot[flagsAt] |= slotIPv6
	}
	if s.toVIP {
		slot[flagsAt] |= slotToVIP
	}
	binary.BigEndian.PutUint32(slot[isnAt:], s.isn)
	binary.BigEndian.PutUint64(slot[ownerAt:], s.owner)
	for i, end := range [...]netip.AddrPort{s.client, s.service, netip.AddrPortFrom(s.backend, s.sourcePort)} {
		addr := end.Addr().As16()
		copy(slot[addrsAt+16*i:], addr[:])
		binary.BigEndian.PutUint16(slot[portsAt+2*i:], end.Port())
	}
	slot[0] = s.protocol
}

// parseSlot returns the flow in a slot. ok is false for a free or damaged one.
func parseSlot(slot []byte) (s savedFlow, ok bool) {
	if slot[0] != encap.ProtocolTCP && slot[0] != encap.ProtocolUDP {
		return s, false
	}
	var ends [3]netip.AddrPort
	for i := range ends {
		addr := netip.AddrFrom16([16]byte(slot[addrsAt+16*i:])).Unmap()
		if addr.Is6() != (slot[flagsAt]&slotIPv6 != 0) {
			return s, false
		}
		ends[i] = netip.AddrPortFrom(addr, binary.BigEndian.Uint16(slot[portsAt+2*i:]))
	}
	return savedFlow{
		owner: binary.BigEndian.Uint64(slot[ownerAt:]), protocol: slot[0], state: uint32(slot[stateAt]) & savedStates,
		isn: binary.BigEndian.Uint32(slot[isnAt:]), toVIP: slot[flagsAt]&slotToVIP != 0,
		client: ends[0], service: ends[1], backend: ends[2].Addr(), sourcePort: ends[2].Port(),
	}, true
}

// A store keeps the flows of all tables in the flow file. All methods are safe for concurrent
// use, and do nothing on a nil store.
type store struct {
	path   string
	failed func(error) // called once, if the file cannot be written

	mu       sync.Mutex
	mem      []byte // nil after close or a failure
	used     int
	free     []int
	slots    map[*flow]int
	previous map[uint64][]int // by owner: slots of the previous process that no table has taken yet
}

// openStore opens or creates a flow file. It discards a file of another format.
func openStore(path string, failed func(error)) (*store, error) {
	file, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	magic := make([]byte, len(storeMagic))
	if _, err := file.ReadAt(magic, 0); err != nil || string(magic) != storeMagic {
		if err := file.Truncate(0); err != nil {
			return nil, err
		}
		if _, err := file.WriteString(storeMagic); err != nil {
			return nil, err
		}
	}
	if err := file.Truncate(int64(storeSize)); err != nil { // sparse
		return nil, err
	}
	mem, err := unix.Mmap(int(file.Fd()), 0, storeSize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return nil, fmt.Errorf("map %s: %w", path, err)
	}
	_ = unix.Madvise(mem, unix.MADV_RANDOM) // only saves the memory of read-ahead
	s := &store{path: path, failed: failed, mem: mem, slots: make(map[*flow]int), previous: make(map[uint64][]int)}
	s.access(s.loadLocked)
	return s, nil
}

func (s *store) loadLocked() {
	s.used = int(min(binary.BigEndian.Uint32(s.mem[usedAt:]), maxSlots))
	for i := s.used - 1; i >= 0; i-- {
		if saved, ok := parseSlot(s.slotLocked(i)); ok {
			s.previous[saved.owner] = append(s.previous[saved.owner], i)
		} else {
			s.free = append(s.free, i)
		}
	}
}

func (s *store) slotLocked(i int) []byte { return s.mem[headerSize+i*slotSize:][:slotSize] }

// access calls f with the lock held, unless the store is closed. On a full disk, a write to
// mapped memory raises SIGBUS. That closes the store instead of ending the process.
func (s *store) access(f func()) {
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

// add saves a new flow.
func (s *store) add(f *flow) {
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
		s.slots[f] = i
		saved := f.saved()
		saved.put(s.slotLocked(i))
	})
}

// update saves a flow's new state.
func (s *store) update(f *flow) {
	s.access(func() {
		if i, ok := s.slots[f]; ok {
			s.slotLocked(i)[stateAt] = byte(f.state.Load() & savedStates)
		}
	})
}

// remove frees a flow's slot.
func (s *store) remove(f *flow) {
	s.access(func() {
		if i, ok := s.slots[f]; ok {
			delete(s.slots, f)
			s.freeLocked(i)
		}
	})
}

func (s *store) freeLocked(slots ...int) {
	for _, i := range slots {
		s.slotLocked(i)[0] = 0
	}
	s.free = append(s.free, slots...)
}

// take removes and returns the flows that an owner had in the previous process.
func (s *store) take(owner uint64) (flows []savedFlow) {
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

// dropPrevious removes the flows of the previous process that no table has taken.
func (s *store) dropPrevious() {
	s.access(func() {
		for _, slots := range s.previous {
			s.freeLocked(slots...)
		}
		clear(s.previous)
	})
}

func (s *store) close() (err error) {
	s.access(func() { err = s.closeLocked() })
	return err
}

// closeLocked removes the file, unless it still has flows of the previous process: if this
// one fails to start, the next one needs them.
func (s *store) closeLocked() error {
	err := unix.Munmap(s.mem)
	s.mem, s.slots = nil, nil
	if len(s.previous) > 0 {
		return err
	}
	return errors.Join(err, os.Remove(s.path))
}
