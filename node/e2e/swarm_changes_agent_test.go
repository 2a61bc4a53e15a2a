package e2e

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/netip"
	"net/rpc"
	"os"
	"strings"
	"sync"
	"time"
)

// A Holder is an agent that keeps TCP connections open, as their client or server. It takes calls on a Unix socket.
// It sends no keepalives, so only a reset or a FIN ends an idle connection.
type Holder struct {
	name string

	mu   sync.Mutex
	ends map[int]*HeldEnd // by the connection's ID
}

const holderPort = 7100

// A HeldEnd is one end of a connection.
type HeldEnd struct {
	Local netip.Addr
	Peer  string
	Busy  bool
	Marks int    // that it has received
	Ended string // the error of its read; empty while it is open
	conn  net.Conn
}

// A HolderDial is the argument of [Holder.Dial].
type HolderDial struct {
	ID       int
	To       string
	Busy     bool // both ends send all the time
	Bytes    int  // that the server sends first
	Patience time.Duration
}

// A HolderState is the result of [Holder.State].
type HolderState struct {
	Started int64              // differs for each run
	Devices map[netip.Addr]int // the index of the device with each address
	Ends    map[int]HeldEnd
}

var holderStarted = time.Now()

func holderMain(socket, name string) {
	h := &Holder{name: name, ends: make(map[int]*HeldEnd)}
	l, err := net.Listen("tcp", fmt.Sprint(":", holderPort))
	if err != nil {
		fatal(err)
	}
	go serve(l, h.accept)
	_ = os.Remove(socket) // of its last run
	calls, err := net.Listen("unix", socket)
	if err == nil {
		err = rpc.Register(h)
	}
	if err != nil {
		fatal(err)
	}
	rpc.Accept(calls)
	os.Exit(1)
}

func (h *Holder) accept(c net.Conn) {
	_ = c.(*net.TCPConn).SetKeepAlive(false)
	var d HolderDial
	in := bufio.NewReader(c)
	if _, err := fmt.Fscanln(in, &d.ID, &d.Busy, &d.Bytes); err == nil {
		read := h.hold(d, c, in)
		fmt.Fprintln(c, strings.Repeat(" ", d.Bytes), h.name)
		read()
	}
}

// hold registers a connection, and returns the function that serves it.
func (h *Holder) hold(d HolderDial, c net.Conn, in *bufio.Reader) (read func()) {
	end := &HeldEnd{Local: c.LocalAddr().(*net.TCPAddr).AddrPort().Addr().Unmap(), Peer: c.RemoteAddr().String(), Busy: d.Busy, conn: c}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.ends[d.ID] = end
	return func() {
		go func() {
			for err := error(nil); d.Busy && err == nil; time.Sleep(100 * time.Millisecond) {
				_, err = io.WriteString(c, ".")
			}
		}()
		for end.Ended == "" {
			_, err := in.ReadString('!')
			h.mu.Lock()
			if err != nil {
				end.Ended = err.Error()
			} else {
				end.Marks++
			}
			h.mu.Unlock()
		}
	}
}

// Dial opens a connection, and returns the server's name.
func (h *Holder) Dial(d HolderDial, server *string) error {
	c, err := (&net.Dialer{Timeout: d.Patience, KeepAlive: -1}).Dial("tcp", d.To)
	if err != nil {
		return err
	}
	in := bufio.NewReader(c)
	c.SetDeadline(time.Now().Add(d.Patience))
	fmt.Fprintln(c, d.ID, d.Busy, d.Bytes)
	if _, err := fmt.Fscanln(in, server); err != nil {
		c.Close()
		return err
	}
	go h.hold(d, c, in)()
	return c.SetDeadline(time.Time{})
}

// Mark sends a mark on connections.
func (h *Holder) Mark(ids []int, _ *bool) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, id := range ids {
		if end := h.ends[id]; end != nil {
			io.WriteString(end.conn, "!") // its read gets the error too
		}
	}
	return nil
}

// Keep ends all other connections, half of them by a reset.
func (h *Holder) Keep(ids map[int]bool, _ *bool) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	for id, end := range h.ends {
		if !ids[id] {
			if id%2 == 0 {
				_ = end.conn.(*net.TCPConn).SetLinger(0)
			}
			end.conn.Close()
			delete(h.ends, id)
		}
	}
	return nil
}

// State returns the addresses and connections.
func (h *Holder) State(_ bool, s *HolderState) error {
	*s = HolderState{Started: holderStarted.UnixNano(), Devices: make(map[netip.Addr]int), Ends: make(map[int]HeldEnd)}
	devices, err := net.Interfaces()
	for _, device := range devices {
		addrs, _ := device.Addrs() // it may have gone
		for _, a := range addrs {
			s.Devices[netip.MustParsePrefix(a.String()).Addr()] = device.Index
		}
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	for id, end := range h.ends {
		s.Ends[id] = *end
	}
	return err
}

// Crash ends the agent.
func (h *Holder) Crash(bool, *bool) error {
	os.Exit(1)
	return nil
}
