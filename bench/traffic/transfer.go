package traffic

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"time"
)

const (
	requestPause = 50 * time.Millisecond // from an answer to the next request
	idleRequests = 3                     // before a transfer
	// patience limits the wait for an answer, and for the first byte of a transfer.
	patience = 20 * time.Second
)

// A TransferSpec configures a [Transfer].
type TransferSpec struct {
	// Spec says how to reach the sink: To, SOCKS, SOCKSTo, Congestion and Verify apply.
	Spec
	Download bool          `json:"download,omitempty"` // the sink sends
	Window   time.Duration `json:"window_ns"`          // measured time
	Interval time.Duration `json:"interval_ns"`        // length of the window's parts
}

// Received is what the receiver of a transfer counted, from the first byte for the window's length.
type Received struct {
	Intervals []uint64 `json:"intervals"`         // bytes in each part of the window; the last may be shorter
	Corrupt   uint64   `json:"corrupt,omitempty"` // bytes that differ from those sent; only with Verify
}

// A TransferResult has the figures of a transfer.
type TransferResult struct {
	Received
	Idle   []time.Duration `json:"idle_ns"`   // times of requests before the transfer
	Beside []time.Duration `json:"beside_ns"` // and during it
}

// A Transfer is an upload or a download on a new TCP connection, so that slow start counts. Beside it,
// a second connection carries one small request after the other.
type Transfer struct {
	spec     TransferSpec
	dial     DialFunc
	requests net.Conn
	idle     []time.Duration
}

// NewTransfer opens the connection for requests, and measures some on the idle path. A nil dial uses
// the kernel's sockets. The caller must close the Transfer.
func NewTransfer(ctx context.Context, spec TransferSpec, dial DialFunc) (_ *Transfer, err error) {
	if spec.Verify {
		PreparePattern()
	}
	t := &Transfer{spec: spec, dial: dial}
	if t.requests, err = t.connect(ctx); err != nil {
		return nil, err
	}
	defer onEnd(ctx, t.Close)()
	for range 1 + idleRequests {
		took, err := t.request()
		if err != nil {
			t.Close()
			return nil, err
		}
		t.idle = append(t.idle, took)
	}
	t.idle = t.idle[1:] // the first may have waited for a proxy's connection
	return t, nil
}

// Close closes the connection for requests.
func (t *Transfer) Close() { _ = t.requests.Close() }

func (t *Transfer) connect(ctx context.Context) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	to := TransferAddr(t.spec.To)
	if t.dial != nil {
		return t.dial(ctx, "tcp", to.String())
	}
	return t.spec.dialTCP(ctx, t.spec.dialer(), to)
}

// request returns the time until the sink has answered a small request.
func (t *Transfer) request() (time.Duration, error) {
	began := time.Now()
	_ = t.requests.SetDeadline(began.Add(patience)) // the write reports a closed connection
	err := command{Kind: commandEcho}.write(t.requests)
	if err == nil {
		_, err = readCommand(t.requests)
	}
	if err != nil {
		return 0, fmt.Errorf("request: %w", err)
	}
	return time.Since(began), nil
}

// Run transfers for the window's length.
func (t *Transfer) Run(ctx context.Context) (r TransferResult, err error) {
	bulk, err := t.connect(ctx)
	if err != nil {
		return r, err
	}
	defer reset(bulk)
	defer onEnd(ctx, func() { reset(bulk); t.Close() })()
	c := command{Kind: commandUpload, Verify: t.spec.Verify, ID: rand.Uint64(), Window: t.spec.Window, Interval: t.spec.Interval}
	if t.spec.Download {
		c.Kind = commandDownload
	}
	if err := c.write(bulk); err != nil {
		return r, err
	}
	r.Idle = t.idle
	if t.spec.Download {
		err = t.download(bulk, c, &r)
	} else {
		err = t.upload(bulk, c, &r)
	}
	return r, err
}

func (t *Transfer) download(bulk net.Conn, c command, r *TransferResult) (err error) {
	received := make(chan error, 1)
	go func() {
		var err error
		r.Received, err = c.receive(bulk)
		reset(bulk)
		received <- err
	}()
	r.Beside, err = t.requestsDuring(c.Window)
	return errors.Join(<-received, err)
}

func (t *Transfer) upload(bulk net.Conn, c command, r *TransferResult) (err error) {
	go c.send(bulk) // until Run resets the connection
	if r.Beside, err = t.requestsDuring(c.Window); err != nil {
		return err
	}
	c.Kind = commandResult
	_ = t.requests.SetDeadline(time.Now().Add(patience))
	if err = c.write(t.requests); err == nil {
		err = json.NewDecoder(t.requests).Decode(&r.Received)
	}
	if err != nil {
		return fmt.Errorf("result of the upload: %w", err)
	}
	return nil
}

// requestsDuring returns the times of the requests that begin within a window.
func (t *Transfer) requestsDuring(window time.Duration) (times []time.Duration, err error) {
	for end := time.Now().Add(window); time.Now().Before(end); time.Sleep(requestPause) {
		took, err := t.request()
		if err != nil {
			return nil, err
		}
		times = append(times, took)
	}
	return times, nil
}

// TransferAddr returns the address at which the sink at addr serves transfers.
func TransferAddr(addr netip.AddrPort) netip.AddrPort {
	return netip.AddrPortFrom(addr.Addr(), addr.Port()+3)
}

// reset closes a connection and discards its unsent data, which would disturb the next measurement.
func reset(conn net.Conn) {
	if tcp, ok := conn.(interface{ SetLinger(sec int) error }); ok {
		_ = tcp.SetLinger(0) // fails if it is closed already
	}
	_ = conn.Close()
}

// Kinds of commands.
const (
	commandEcho     = iota + 1 // the sink returns the command
	commandUpload              // data follows
	commandDownload            // the sink sends data
	commandResult              // the sink sends Received of the upload with this ID, in JSON
)

// A command is a message of a Transfer to the sink: these fields in big endian.
type command struct {
	Kind             uint8
	Verify           bool
	ID               uint64
	Window, Interval time.Duration
}

// maxIntervals limits the parts of a window.
const maxIntervals = 1 << 16

func (c command) write(w io.Writer) error { return binary.Write(w, binary.BigEndian, c) }

func readCommand(r io.Reader) (c command, err error) {
	err = binary.Read(r, binary.BigEndian, &c)
	return c, err
}

// send writes data until the connection fails.
func (c command) send(conn net.Conn) {
	chunk := make([]byte, bulkBuffer)
	for offset := uint64(0); ; offset += bulkBuffer {
		if c.Verify {
			chunk = Pattern(offset, bulkBuffer)
		}
		if _, err := conn.Write(chunk); err != nil {
			return
		}
	}
}

// receive counts the data that arrives within the window, which begins with the first byte.
func (c command) receive(conn net.Conn) (r Received, err error) {
	if c.Window <= 0 || c.Interval <= 0 || c.Window/c.Interval >= maxIntervals {
		return r, fmt.Errorf("a window of %v cannot be divided into intervals of %v", c.Window, c.Interval)
	}
	r.Intervals = make([]uint64, (c.Window+c.Interval-1)/c.Interval)
	buf := make([]byte, bulkBuffer)
	_ = conn.SetReadDeadline(time.Now().Add(patience)) // the read reports a closed connection
	n, err := conn.Read(buf)
	if err != nil {
		return r, fmt.Errorf("no data arrived: %w", err)
	}
	began := time.Now()
	_ = conn.SetReadDeadline(began.Add(c.Window))
	var offset uint64
	for elapsed := time.Duration(0); elapsed < c.Window; elapsed = time.Since(began) {
		if err != nil {
			return r, fmt.Errorf("the transfer ended after %v: %w", elapsed, err)
		}
		r.Intervals[elapsed/c.Interval] += uint64(n)
		if c.Verify {
			r.Corrupt += mismatch(buf[:n], offset)
		}
		offset += uint64(n)
		n, err = conn.Read(buf)
	}
	return r, nil
}
