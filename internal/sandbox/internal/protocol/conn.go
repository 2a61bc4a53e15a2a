package protocol

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
)

// maxMessage limits a message on either socket, in bytes. The largest valid one, with
// 64 interfaces, takes about half of it.
const maxMessage = 64 << 10

// sendTimeout limits how long a shim that does not read can block the node.
const sendTimeout = 5 * time.Second

// maxSocketPath is the size of sun_path without the final NUL (unix(7)).
const maxSocketPath = len(unix.RawSockaddrUnix{}.Path) - 1

var (
	// ErrMessageSize is returned for a message that is too large to send or receive.
	ErrMessageSize = fmt.Errorf("message exceeds %d bytes or %d descriptors", maxMessage, MaxDescriptors)
	// ErrDescriptorsLost is returned with a message whose descriptors this process had no room for. The
	// connection goes on working.
	ErrDescriptorsLost = fmt.Errorf("receive descriptors: %w", unix.EMFILE)
	errNoFiles         = errors.New("message carries descriptors where none are expected")
)

// A Conn carries JSON messages. Each is one packet of a SOCK_SEQPACKET socket, so
// that descriptors belong to exactly one message. Several goroutines may send while one
// receives.
type Conn struct {
	*net.UnixConn
	oob []byte
}

// NewConn returns a Conn that owns c.
func NewConn(c *net.UnixConn) *Conn {
	return &Conn{UnixConn: c, oob: make([]byte, unix.CmsgSpace(MaxDescriptors*4))}
}

// InheritedConn returns a Conn for descriptor fd, which it closes.
func InheritedConn(fd int, name string) (*Conn, error) {
	f := os.NewFile(uintptr(fd), name)
	defer func() { _ = f.Close() }()
	c, err := net.FileConn(f)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	u, ok := c.(*net.UnixConn)
	if !ok {
		_ = c.Close()
		return nil, fmt.Errorf("%s is a %s, not a unix socket", name, c.LocalAddr().Network())
	}
	return NewConn(u), nil
}

// Dial connects to the socket at path.
func Dial(ctx context.Context, path string) (*Conn, error) {
	addr, done, err := SocketAddr(path)
	if err != nil {
		return nil, err
	}
	defer done()
	var d net.Dialer
	c, err := d.DialUnix(ctx, "unixpacket", nil, addr)
	if err != nil {
		return nil, err
	}
	return NewConn(c), nil
}

// SocketAddr returns an address for path. If the path is too long for a socket's
// address, it uses a descriptor of the path's directory. The address is valid until done
// is called.
func SocketAddr(path string) (addr *net.UnixAddr, done func(), err error) {
	if len(path) <= maxSocketPath {
		return &net.UnixAddr{Name: path, Net: "unixpacket"}, func() {}, nil
	}
	fd, err := unix.Open(filepath.Dir(path), unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, nil, &os.PathError{Op: "open", Path: filepath.Dir(path), Err: err}
	}
	short := fmt.Sprintf("/proc/self/fd/%d/%s", fd, filepath.Base(path))
	return &net.UnixAddr{Name: short, Net: "unixpacket"}, func() { _ = unix.Close(fd) }, nil
}

// Send sends one message. The caller still owns the descriptors.
func (c *Conn) Send(m any, fds ...int) error {
	b, err := json.Marshal(m)
	if err != nil {
		return fmt.Errorf("encode message: %w", err)
	}
	if len(b) > maxMessage || len(fds) > MaxDescriptors {
		return ErrMessageSize
	}
	var oob []byte
	if len(fds) > 0 {
		oob = unix.UnixRights(fds...)
	}
	_, _, err = c.WriteMsgUnix(b, oob, nil)
	return err
}

// SendInTime is like send, but returns an error after sendTimeout if the peer does not
// read.
func (c *Conn) SendInTime(m any, fds ...int) error {
	if err := c.SetWriteDeadline(time.Now().Add(sendTimeout)); err != nil {
		return err
	}
	return c.Send(m, fds...)
}

// Receive returns the next message and its descriptors. The caller closes the
// descriptors; they are close-on-exec. With [ErrDescriptorsLost] it returns the message alone.
func (c *Conn) Receive() (b []byte, fds []int, err error) {
	size, err := c.awaitMessage()
	if err != nil {
		return nil, nil, err
	}
	b = make([]byte, min(max(size, 1), maxMessage))
	n, oobn, flags, _, err := c.ReadMsgUnix(b, c.oob)
	if err != nil {
		return nil, nil, err
	}
	if n == 0 && oobn == 0 {
		return nil, nil, io.EOF
	}
	fds, err = parseRights(c.oob[:oobn])
	if err == nil && flags&(unix.MSG_TRUNC|unix.MSG_CTRUNC) == unix.MSG_CTRUNC && len(fds) < MaxDescriptors {
		sys.CloseFDs(fds)
		return b[:n], nil, ErrDescriptorsLost
	}
	if err == nil && flags&(unix.MSG_TRUNC|unix.MSG_CTRUNC) != 0 {
		err = ErrMessageSize
	}
	if err != nil {
		sys.CloseFDs(fds)
		return nil, nil, err
	}
	return b[:n], fds, nil
}

// awaitMessage returns the size of the next message when it has arrived. A node has a
// connection for each task, and they are idle most of the time, so they wait without a
// buffer.
func (c *Conn) awaitMessage() (size int, err error) {
	raw, err := c.SyscallConn()
	if err != nil {
		return 0, err
	}
	var peekErr error
	err = raw.Read(func(fd uintptr) bool {
		size, _, peekErr = unix.Recvfrom(int(fd), nil, unix.MSG_PEEK|unix.MSG_TRUNC|unix.MSG_DONTWAIT)
		return !errors.Is(peekErr, unix.EAGAIN)
	})
	if err != nil {
		return 0, err
	}
	return size, os.NewSyscallError("recvfrom", peekErr)
}

// ReceiveInto decodes the next message into m. It returns an error if the message has
// descriptors.
func (c *Conn) ReceiveInto(m any) error {
	b, fds, err := c.Receive()
	if err != nil {
		return err
	}
	if len(fds) > 0 {
		sys.CloseFDs(fds)
		return errNoFiles
	}
	if err := json.Unmarshal(b, m); err != nil {
		return fmt.Errorf("decode message: %w", err)
	}
	return nil
}

func parseRights(oob []byte) (fds []int, err error) {
	if len(oob) == 0 {
		return nil, nil
	}
	cmsgs, err := unix.ParseSocketControlMessage(oob)
	if err != nil {
		return nil, fmt.Errorf("parse control message: %w", err)
	}
	for i := range cmsgs {
		if cmsgs[i].Header.Type != unix.SCM_RIGHTS {
			continue
		}
		got, err := unix.ParseUnixRights(&cmsgs[i])
		if err != nil {
			return fds, fmt.Errorf("parse descriptors: %w", err)
		}
		fds = append(fds, got...)
	}
	return fds, nil
}

// ControlPair returns the two ends of a control socket. The second one is for a child.
func ControlPair() (*Conn, *os.File, error) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, os.NewSyscallError("socketpair", err)
	}
	theirs := os.NewFile(uintptr(fds[1]), "control socket")
	control, err := InheritedConn(fds[0], "control socket")
	if err != nil {
		_ = theirs.Close()
		return nil, nil, err
	}
	return control, theirs, nil
}
