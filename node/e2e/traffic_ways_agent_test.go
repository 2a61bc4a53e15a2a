package e2e

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// The server of TestWays. It speaks one protocol over TCP and UDP, and echoes each message that is not a command.

const (
	commandPrefix = "command "
	startDelayEnv = "START_DELAY" // the time until the server listens
	journalEnv    = "JOURNAL"     // the file for the commands "record" and "watch"

	greeting, goodbye = "hello", "goodbye"
	serverMarks       = 0x69 // AF31 and ECT(1)
	burstLen          = 500
	socketBuffer      = 4 << 20
	answerDelay       = 300 * time.Millisecond // of late answers
)

// After SIGTERM the server ends its sessions, closes its UDP port, and lingers like one that saves its work.
const (
	// deafAfter is the time after which it serves only the command "echo", and ends its sessions.
	deafAfter = 500 * time.Millisecond
	// It closes its port after minLinger if no session is left, and after maxLinger otherwise.
	minLinger, maxLinger = 1500 * time.Millisecond, 5 * time.Second
	// saveTime is the time from then until it exits.
	saveTime = 4 * time.Second
)

type wayServer struct {
	name    string
	journal *os.File

	mu       sync.Mutex
	deaf     bool
	sessions map[netip.AddrPort]bool
	sockets  []*net.UDPConn
	flooded  int // number of commands "flood"
}

// A wayRequest is a message with its origin.
type wayRequest struct {
	message []byte
	client  netip.AddrPort
	reply   func([]byte)
	marks   int // DSCP and ECN

	socket    *net.UDPConn // nil for TCP
	overflows int          // datagrams that the socket has dropped so far
}

// wayServerMain serves ports such as 7100/udp until SIGTERM. The start delay does not apply to earlyPort.
func wayServerMain(ports []string) {
	stop := make(chan os.Signal, 1)
	signal.Notify(stop, syscall.SIGTERM)
	delay, _ := time.ParseDuration(os.Getenv(startDelayEnv))
	opening := time.Now().Add(delay)
	s := &wayServer{name: rand.Text()[:8], sessions: make(map[netip.AddrPort]bool)}
	var err error
	s.journal, err = os.OpenFile(os.Getenv(journalEnv), os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	for _, port := range ports {
		if port != earlyPort {
			time.Sleep(time.Until(opening))
		}
		number, network, _ := strings.Cut(port, "/")
		listen := map[string]func(string) error{"tcp": s.listenTCP, "udp": s.listenUDP}[network]
		err = errors.Join(err, listen("0.0.0.0:"+cmp.Or(os.Getenv("PORT_"+number), number)))
	}
	if err != nil {
		fatal(err)
	}
	<-stop
	s.linger()
	os.Exit(0)
}

func (s *wayServer) linger() {
	began := time.Now()
	time.Sleep(deafAfter)
	for busy := true; time.Since(began) < minLinger || busy && time.Since(began) < maxLinger; time.Sleep(50 * time.Millisecond) {
		s.mu.Lock()
		s.deaf, busy = true, len(s.sessions) > 0
		s.mu.Unlock()
	}
	for _, c := range s.sockets {
		_ = c.Close() // nothing is buffered
	}
	time.Sleep(saveTime)
}

func (s *wayServer) listenTCP(addr string) error {
	l, err := (&net.ListenConfig{KeepAlive: -1}).Listen(context.Background(), "tcp4", addr)
	if err != nil {
		return err
	}
	go serve(l, func(c net.Conn) {
		framed := framedConn{c}
		r := wayRequest{client: c.RemoteAddr().(*net.TCPAddr).AddrPort(), marks: handshakeMarks(c), reply: func(b []byte) { _, _ = framed.Write(b) }}
		r.reply([]byte(greeting))
		for buf := make([]byte, 1<<16); ; {
			n, err := framed.Read(buf)
			if err != nil {
				return
			}
			if tag, ok := bytes.CutPrefix(buf[:n], []byte(commandPrefix+"watch ")); ok {
				s.watch(framed, string(tag))
				return
			}
			if key, ok := bytes.CutPrefix(buf[:n], []byte(commandPrefix+"hand over ")); ok {
				handOverSocket(c, key)
				return
			}
			r.message = buf[:n]
			s.handle(r)
		}
	})
	return nil
}

// watch records in the journal how the client's data ends. After a half-close it keeps its own direction open.
func (s *wayServer) watch(c net.Conn, tag string) {
	_, _ = c.Write([]byte(tag))
	_, err := c.Read(nil)
	fmt.Fprintf(s.journal, "%s: %v\n", tag, err)
	if errors.Is(err, io.EOF) {
		select {}
	}
}

func (s *wayServer) listenUDP(addr string) error {
	c, err := net.ListenUDP("udp4", net.UDPAddrFromAddrPort(netip.MustParseAddrPort(addr)))
	if err != nil {
		return err
	}
	s.sockets = append(s.sockets, c)
	go func() {
		for buf, oob := make([]byte, 1<<16), make([]byte, 128); ; {
			n, oobLen, _, client, err := c.ReadMsgUDPAddrPort(buf, oob)
			if errors.Is(err, net.ErrClosed) {
				return
			} else if err != nil {
				fatal(err)
			}
			s.handle(wayRequest{
				message: buf[:n], client: client, socket: c, reply: func(b []byte) { _, _ = c.WriteToUDPAddrPort(b, client) },
				marks: controlValue(oob[:oobLen], unix.IPPROTO_IP, unix.IP_TOS), overflows: controlValue(oob[:oobLen], unix.SOL_SOCKET, unix.SO_RXQ_OVFL),
			})
		}
	}()
	return errors.Join(c.SetReadBuffer(socketBuffer), setOption(c, unix.IPPROTO_IP, unix.IP_RECVTOS, 1), setOption(c, unix.SOL_SOCKET, unix.SO_RXQ_OVFL, 1))
}

func (s *wayServer) handle(r wayRequest) {
	s.mu.Lock()
	defer s.mu.Unlock()
	command, isCommand := bytes.CutPrefix(r.message, []byte(commandPrefix))
	switch {
	case s.deaf && s.sessions[r.client]:
		delete(s.sessions, r.client)
		r.reply([]byte(goodbye))
	case s.deaf && !bytes.HasPrefix(command, []byte("echo ")):
	case isCommand:
		verb, arg, _ := strings.Cut(string(command), " ")
		s.execute(r, verb, arg)
	case string(r.message) == whoQuestion:
		r.reply([]byte(s.name))
	default:
		r.reply(r.message)
	}
}

func (s *wayServer) execute(r wayRequest, verb, arg string) {
	switch verb {
	case "describe":
		r.reply(fmt.Appendf(nil, "%s %s %d %d", s.name, r.client.Addr().Unmap(), r.client.Port(), r.marks))
	case "session":
		s.sessions[r.client] = true
		r.reply([]byte(s.name))
	case "echo":
		r.reply([]byte(arg))
	case "record":
		fmt.Fprintln(s.journal, arg)
	case "burst":
		for range burstLen {
			r.reply(make([]byte, 1000))
		}
	case "call":
		_, _ = r.socket.WriteToUDPAddrPort([]byte(greeting), netip.MustParseAddrPort(arg))
	case "mark":
		_ = setOption(r.socket, unix.IPPROTO_IP, unix.IP_TOS, serverMarks)
		r.reply(nil)
		_ = setOption(r.socket, unix.IPPROTO_IP, unix.IP_TOS, 0)
	case "flood":
		s.flooded++
	case "count":
		r.reply([]byte(strconv.Itoa(s.flooded + r.overflows)))
	}
}

// A framedConn carries messages over TCP, each behind its length.
type framedConn struct{ net.Conn }

func (c framedConn) Write(b []byte) (int, error) {
	_, err := c.Conn.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(b))), b...))
	return len(b), err
}

func (c framedConn) Read(b []byte) (int, error) {
	var length uint16
	if err := binary.Read(c.Conn, binary.BigEndian, &length); err != nil {
		return 0, err
	}
	return io.ReadFull(c.Conn, b[:min(int(length), len(b))])
}

func setOption(c net.Conn, level, name, value int) error {
	raw, err := c.(syscall.Conn).SyscallConn()
	if err != nil {
		return err
	}
	return setRawOption(raw, level, name, value)
}

func setRawOption(raw syscall.RawConn, level, name, value int) (err error) {
	closed := raw.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), level, name, value) })
	return errors.Join(closed, err)
}

// controlValue returns the number in a control message, or 0 if there is no such message.
func controlValue(oob []byte, level, kind int32) int {
	messages, _ := unix.ParseSocketControlMessage(oob)
	for _, m := range messages {
		switch {
		case m.Header.Level != level || m.Header.Type != kind:
		case len(m.Data) == 1:
			return int(m.Data[0])
		default:
			return int(binary.NativeEndian.Uint32(m.Data))
		}
	}
	return 0
}

// handshakeMarks returns the DSCP and ECN of the packet that has completed the handshake of an accepted connection.
func handshakeMarks(c net.Conn) int {
	raw, err := c.(syscall.Conn).SyscallConn()
	if err != nil || setRawOption(raw, unix.IPPROTO_IP, unix.IP_RECVTOS, 1) != nil {
		return 0
	}
	oob := make([]byte, unix.CmsgSpace(4))
	length := uint32(len(oob))
	_ = raw.Control(func(fd uintptr) {
		_, _, _ = unix.Syscall6(unix.SYS_GETSOCKOPT, fd, unix.IPPROTO_IP, unix.IP_PKTOPTIONS, uintptr(unsafe.Pointer(&oob[0])), uintptr(unsafe.Pointer(&length)), 0)
	})
	return controlValue(oob[:length], unix.IPPROTO_IP, unix.IP_TOS)
}
