package e2e

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// The steps of a script of TestStreams. A step notes only what a kernel does alike in each run. For example, how much
// of the bulk before a reset arrives is a race, so that data has to be right, but not complete.

const (
	// endlessStream is more than all buffers of a way hold. Only a reset should stop its sender.
	endlessStream = 1 << 30
	patternPeriod = 4<<20 - 3
	maxChunk      = 256 << 10
	streamRequest = 50
	// streamPart fills four packets. With six, stacklink would take the connection for bulk.
	streamPart  = 5000
	urgentValue = '!'
	// fullAfter is how long a write has to block until the buffers count as full. A wrong guess only fills them less.
	fullAfter = 250 * time.Millisecond
)

// streamPattern has the bytes of all streams. Each stream starts at an offset of its own.
var streamPattern = sync.OnceValue(func() []byte {
	pattern := make([]byte, patternPeriod)
	_, _ = rand.NewChaCha8([32]byte{}).Read(pattern) // it does not fail
	return append(pattern, pattern[:maxChunk]...)
})

var streamBuffers = sync.Pool{New: func() any { return new([maxChunk]byte) }}

// The notes of an end. All other notes are failures.
const (
	sawFIN   = "FIN"
	sawReset = "reset"
)

// A streamFailure ends a script. Failures with the same kind are reported together.
type streamFailure struct{ kind, detail string }

func (f streamFailure) Error() string { return f.kind }

var streamVerbs = map[string]func(e *streamEnd, n int) error{
	"send":                         (*streamEnd).send,
	"receive":                      (*streamEnd).receive,
	"start sending":                (*streamEnd).startSending,
	"start sending and half-close": (*streamEnd).startSendingLast,
	"finish sending":               (*streamEnd).finishSending,
	"send slowly":                  (*streamEnd).sendSlowly,
	"send an urgent byte":          (*streamEnd).sendUrgent,
	"fill":                         (*streamEnd).fill,
	"ask":                          (*streamEnd).ask,
	"upload in parts":              (*streamEnd).uploadParts,
	"confirm parts":                (*streamEnd).confirmParts,
	"answer":                       (*streamEnd).answer,
	"read to the end":              (*streamEnd).readToEnd,
	"await data":                   (*streamEnd).awaitData,
	"await acknowledgment":         (*streamEnd).awaitAck,
	"await the reset":              (*streamEnd).awaitReset,
	"meet":                         (*streamEnd).meet,
	"half-close":                   (*streamEnd).halfClose,
	"close":                        (*streamEnd).closeInOrder,
	"close unread":                 (*streamEnd).closeUnread,
	"reset":                        (*streamEnd).reset,
	"set send buffer":              func(e *streamEnd, n int) error { return e.conn.SetWriteBuffer(n) },
	"set receive buffer":           func(e *streamEnd, n int) error { return e.conn.SetReadBuffer(n) },
	"pause":                        func(_ *streamEnd, n int) error { time.Sleep(time.Duration(n) * time.Millisecond); return nil },
}

func (e *streamEnd) patternAt(position int64, n int) []byte {
	return streamPattern()[(e.offset+position)%patternPeriod:][:n]
}

// send writes in chunks of random sizes.
func (e *streamEnd) send(n int) error {
	for n > 0 {
		chunk := []int{1000, 4097, 30000, 64 << 10, maxChunk, maxChunk}[e.random.IntN(6)]
		written, err := e.conn.Write(e.patternAt(e.sent.Load(), min(n, chunk)))
		e.sent.Add(int64(written))
		if err != nil {
			return err
		}
		n -= written
	}
	return nil
}

// receive reads exactly n bytes, and compares them.
func (e *streamEnd) receive(n int) error {
	buf := streamBuffers.Get().(*[maxChunk]byte)
	defer streamBuffers.Put(buf)
	for n > 0 {
		// At an urgent byte Linux returns EAGAIN if a signal is pending, and no event follows. So look again each second.
		_ = e.conn.SetReadDeadline(time.Now().Add(time.Second)) // the read fails too
		got, err := e.conn.Read(buf[:min(n, maxChunk)])
		if err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
			return err
		}
		if !bytes.Equal(buf[:got], e.peer.patternAt(e.received.Load(), got)) {
			return e.explainBytes(buf[:got])
		}
		e.received.Add(int64(got))
		n -= got
	}
	return nil
}

// explainBytes says where data differs from the pattern, and where in the pattern it belongs.
func (e *streamEnd) explainBytes(data []byte) error {
	const sample = 8 // bytes that occur only once in the pattern
	position := e.received.Load()
	for data[0] == e.peer.patternAt(position, 1)[0] {
		data, position = data[1:], position+1
	}
	where := fmt.Sprint("at byte ", position)
	if at := e.peer.urgentAt.Load(); at > 0 && at <= position && position < at+sample {
		return streamFailure{"the urgent byte is among the ordinary bytes", where}
	}
	found := bytes.Index(streamPattern(), data[:min(len(data), sample)])
	if found < 0 || len(data) < sample {
		return streamFailure{"wrong bytes", fmt.Sprintf("%s: % .8x", where, data)}
	}
	ahead := ((int64(found)-e.peer.offset-position)%patternPeriod + patternPeriod) % patternPeriod
	return streamFailure{"wrong bytes", fmt.Sprintf("%s, %d bytes are missing or %d repeated", where, ahead, patternPeriod-ahead)}
}

func (e *streamEnd) inBackground(send func() error) error {
	sender := make(chan error, 1)
	e.sender = sender
	go func() { sender <- send() }()
	return nil
}

func (e *streamEnd) startSending(n int) error {
	return e.inBackground(func() error { return e.send(n) })
}

func (e *streamEnd) startSendingLast(n int) error {
	return e.inBackground(func() error { return errors.Join(e.send(n), e.halfClose(0)) })
}

// finishSending waits for the end of "start sending".
func (e *streamEnd) finishSending(int) error {
	sender := e.sender
	e.sender = nil
	if sender == nil {
		return nil
	}
	return <-sender
}

// sendSlowly sends single bytes until that fails. They are no progress, so the peer's silence is a stall.
func (e *streamEnd) sendSlowly(int) error {
	e.run.beginReset()
	for ; ; time.Sleep(20 * time.Millisecond) {
		if err := e.send(1); err != nil {
			return err
		}
	}
}

func (e *streamEnd) sendUrgent(int) (err error) {
	e.urgentAt.Store(e.sent.Load())
	closed := e.raw.Write(func(fd uintptr) bool {
		err = unix.Send(int(fd), []byte{urgentValue}, unix.MSG_OOB|unix.MSG_NOSIGNAL)
		return err != unix.EAGAIN
	})
	return errors.Join(closed, err)
}

// fill sends until the connection takes no more.
func (e *streamEnd) fill(int) error {
	const chunk, most = 32 << 10, 128 << 20
	defer e.conn.SetWriteDeadline(time.Time{})
	for range most / chunk {
		_ = e.conn.SetWriteDeadline(time.Now().Add(fullAfter)) // the write fails too
		if err := e.send(chunk); errors.Is(err, os.ErrDeadlineExceeded) {
			return nil
		} else if err != nil {
			return err
		}
	}
	return streamFailure{kind: "the buffers have no limit"}
}

func (e *streamEnd) ask(n int) error {
	return inTurns(n, e.send, streamRequest, e.receive, streamRequest)
}

func (e *streamEnd) answer(n int) error {
	return inTurns(n, e.receive, streamRequest, e.send, streamRequest)
}

func (e *streamEnd) uploadParts(n int) error { return inTurns(n, e.send, streamPart, e.receive, 1) }

func (e *streamEnd) confirmParts(n int) error { return inTurns(n, e.receive, streamPart, e.send, 1) }

func inTurns(rounds int, first func(int) error, firstLen int, second func(int) error, secondLen int) error {
	for range rounds {
		if err := first(firstLen); err != nil {
			return err
		}
		if err := second(secondLen); err != nil {
			return err
		}
	}
	return nil
}

// readToEnd notes a FIN if the peer has sent one, and all its data has come before. A reset ends the script.
func (e *streamEnd) readToEnd(int) error {
	err := e.receive(endlessStream)
	if err == nil {
		return streamFailure{kind: "the stream does not end"}
	}
	if err != io.EOF || !e.peer.finished.Load() {
		return err
	}
	if got, want := e.received.Load(), e.peer.sent.Load(); got != want {
		return streamFailure{"FIN before all data", fmt.Sprintf("%d of %d bytes", got, want)}
	}
	e.notes = append(e.notes, sawFIN)
	return nil
}

// awaitSocket waits until ready returns true or an error. It asks at each event of the socket.
func (e *streamEnd) awaitSocket(ready func(fd int) (bool, error)) (err error) {
	_ = e.conn.SetReadDeadline(time.Time{}) // the wait fails too
	closed := e.raw.Read(func(fd uintptr) (done bool) {
		done, err = ready(int(fd))
		return done || err != nil
	})
	return errors.Join(closed, err)
}

// pendingError returns the socket's error, and clears it.
func pendingError(fd int) error {
	errno, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_ERROR)
	if errno != 0 {
		return syscall.Errno(errno)
	}
	return err
}

// awaitData waits for n bytes, and leaves them unread.
func (e *streamEnd) awaitData(n int) error {
	return e.awaitSocket(func(fd int) (bool, error) {
		unread, err := unix.IoctlGetInt(fd, unix.SIOCINQ)
		return unread >= n, errors.Join(err, pendingError(fd))
	})
}

// awaitAck waits until the next TCP on the way has acknowledged all data. No event reports that.
func (e *streamEnd) awaitAck(int) error {
	for ; ; time.Sleep(time.Millisecond) {
		unacked := 0
		err := e.awaitSocket(func(fd int) (_ bool, err error) {
			unacked, err = unix.IoctlGetInt(fd, unix.SIOCOUTQ)
			return true, errors.Join(err, pendingError(fd))
		})
		if unacked == 0 || err != nil {
			return err
		}
	}
}

// awaitReset neither reads nor writes. It returns the socket's error.
func (e *streamEnd) awaitReset(int) error {
	return e.awaitSocket(func(fd int) (bool, error) { return false, pendingError(fd) })
}

// meet waits until the peer has come to its own "meet", or has ended. It sends nothing on the connection.
func (e *streamEnd) meet(int) error {
	select {
	case e.peer.meetings <- struct{}{}:
	case <-e.meetings:
	case <-e.peer.done:
	}
	return nil
}

// halfClose leaves it to the next step to notice that the connection was reset before.
func (e *streamEnd) halfClose(int) error {
	e.finished.Store(true)
	if err := e.conn.CloseWrite(); !errors.Is(err, unix.ENOTCONN) {
		return err
	}
	return nil
}

func (e *streamEnd) closeInOrder(int) error {
	e.finished.Store(true)
	return e.conn.Close()
}

// closeUnread makes the kernel send a reset.
func (e *streamEnd) closeUnread(int) error {
	e.run.beginReset()
	return e.conn.Close()
}

func (e *streamEnd) reset(int) error {
	e.run.beginReset()
	return resetConn(e.conn)
}

func resetConn(c *net.TCPConn) error { return errors.Join(c.SetLinger(0), c.Close()) }
