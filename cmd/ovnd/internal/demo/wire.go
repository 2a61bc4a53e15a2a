package demo

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"os"
	"sync"

	"golang.org/x/sys/unix"
)

// wireBuffer is the requested size of the receive buffer in bytes. Without root the
// kernel grants less.
const wireBuffer = 4 << 20

// openWire returns a packet(7) socket that receives all frames of the interface.
// It stays open when the process executes another program.
func openWire(dev string) (fd int, err error) {
	iface, err := net.InterfaceByName(dev)
	if err != nil {
		return -1, err
	}
	// Protocol 0 receives nothing until bind.
	fd, err = unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return -1, os.NewSyscallError("socket", err)
	}
	var all [2]byte
	binary.BigEndian.PutUint16(all[:], unix.ETH_P_ALL)
	err = errors.Join(
		unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF, wireBuffer),
		unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: binary.NativeEndian.Uint16(all[:]), Ifindex: iface.Index}),
	)
	if err != nil {
		_ = unix.Close(fd) // nothing was received by it
		return -1, err
	}
	return fd, nil
}

// A wire counts the frames in this process's network namespace that contain given byte
// patterns.
type wire struct {
	file *os.File
	done chan struct{}

	mu     sync.Mutex
	marks  map[string][]byte
	counts map[string]int
	frames int
	err    error // that ended it
}

// listen starts to count the frames that arrive at the packet socket file.
func listen(file *os.File) *wire {
	w := &wire{file: file, done: make(chan struct{}), marks: map[string][]byte{}, counts: map[string]int{}}
	go w.run()
	return w
}

func (w *wire) run() {
	defer close(w.done)
	frame := make([]byte, 1<<17)
	for {
		n, err := w.file.Read(frame)
		w.mu.Lock()
		if err != nil {
			if !errors.Is(err, os.ErrClosed) && !errors.Is(err, io.EOF) {
				w.err = err
			}
			w.mu.Unlock()
			return
		}
		w.frames++
		for name, mark := range w.marks {
			if bytes.Contains(frame[:n], mark) {
				w.counts[name]++
			}
		}
		w.mu.Unlock()
	}
}

// watch starts to count the frames that contain mark.
func (w *wire) watch(name string, mark []byte) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.marks[name] = mark
}

// count returns the number of frames that contain the pattern called name, and the
// number of all frames.
func (w *wire) count(name string) (marked, all int, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.counts[name], w.frames, w.err
}

func (w *wire) close() {
	_ = w.file.Close() // it was read from
	<-w.done
}

// vxlanMark returns the VXLAN header of a network's frames (RFC 7348 §5). It may be
// anywhere in a captured packet, because the kernel has not segmented runs of datagrams
// yet.
func vxlanMark(vni uint32) []byte {
	mark := binary.BigEndian.AppendUint32(nil, 0x08<<24)
	return binary.BigEndian.AppendUint32(mark, vni<<8)
}
