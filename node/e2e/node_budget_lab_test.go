package e2e

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"golang.org/x/net/proxy"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// The requests to a bulk server. Each is followed by a size of 4 bytes.
const (
	bulkDown  = 'd' // the server sends that many bytes
	bulkUp    = 'u' // the server reads them, and answers with one byte
	bulkReno  = 'r' // the server changes its congestion control to Reno
	bulkStall = 's' // the server reads no more
)

var (
	bulkData   = make([]byte, 64<<10)
	budgetWays = []string{"egress", "published", "proxy", "forward"}
)

// bulkMain is a bulk server. With the arguments PATH ADDRESS it serves passSocket at that path instead.
func bulkMain(args []string) {
	network, address, handle := "tcp", ":7000", serveBulk
	if len(args) > 0 {
		network, address, handle = "unix", args[0], func(c net.Conn) { passSocket(c, args[1]) }
	}
	l, err := net.Listen(network, address)
	if err != nil {
		fatal(err)
	}
	serve(l, handle)
}

// passSocket connects to address, and passes the socket to the test, which so becomes a client inside a task.
func passSocket(test net.Conn, address string) {
	c, err := net.DialTimeout("tcp", address, dialPatience)
	if err != nil {
		return
	}
	defer c.Close()
	writeSocket(test, c, []byte{0})
}

// receiveSocket is the other end of passSocket.
func receiveSocket(path string) (net.Conn, error) {
	task, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: path})
	if err != nil {
		return nil, err
	}
	defer task.Close()
	c, _, err := readSocket(task)
	if err != nil {
		return nil, fmt.Errorf("the task cannot connect: %w", err)
	}
	return c, nil
}

func serveBulk(c net.Conn) {
	for request := make([]byte, 5); ; {
		if _, err := io.ReadFull(c, request); err != nil {
			return
		}
		switch size := int(binary.BigEndian.Uint32(request[1:])); request[0] {
		case bulkDown:
			_ = writeBulk(c, size) // the next read fails too
		case bulkUp:
			_, _ = io.CopyN(io.Discard, c, int64(size))
			_ = writeBulk(c, 1)
		case bulkReno:
			raw, _ := c.(*net.TCPConn).SyscallConn()
			_ = raw.Control(func(fd uintptr) {
				_ = syscall.SetsockoptString(int(fd), syscall.IPPROTO_TCP, syscall.TCP_CONGESTION, "reno") // all kernels allow it
			})
		case bulkStall:
			time.Sleep(time.Hour)
		}
	}
}

func writeBulk(c net.Conn, size int) (err error) {
	for ; size > 0 && err == nil; size -= len(bulkData) {
		_, err = c.Write(bulkData[:min(size, len(bulkData))])
	}
	return err
}

// requestBulk sends a request, and the data of an upload.
func requestBulk(c net.Conn, kind byte, size int) error {
	_ = c.SetDeadline(time.Now().Add(3 * exchangePatience))
	if _, err := c.Write(binary.BigEndian.AppendUint32([]byte{kind}, uint32(size))); err != nil || kind == bulkDown {
		return err
	}
	return writeBulk(c, size)
}

func transferBulk(c net.Conn, kind byte, size int) error {
	if err := requestBulk(c, kind, size); err != nil {
		return err
	}
	if kind == bulkUp {
		size = 1
	}
	_, err := io.CopyN(io.Discard, c, int64(size))
	return err
}

// A budgetLab has a node with little memory and stock socket buffers, and a line to a second machine. Each of
// budgetWays leads through the node and over the line to a bulk server.
type budgetLab struct {
	program   string
	mebibytes int
	oldKernel bool // without SO_BUF_LOCK
	line      lab.Impairment

	near, far *node
}

func (b *budgetLab) start(t *testing.T) *budgetLab {
	l := lab.New(t)
	b.near, b.far = newNode(t, l.Host("near"), "near", "203.0.113.1"), newNode(t, l.Host("far"), "far", "203.0.113.2")
	var ends []lab.End
	for _, n := range []*node{b.near, b.far} {
		n.exe, n.env = b.program, []string{agentEnv + "=1"}
		n.host.Sysctl("net.ipv4.tcp_rmem", "4096 131072 6291456")
		ends = append(ends, lab.End{Host: n.host, Name: "eth0", Addrs: []string{n.addr + "/24"}})
	}
	if b.line == (lab.Impairment{}) {
		l.Veth(1500, ends[0], ends[1])
	} else {
		l.ImpairedVeth(1500, ends[0], ends[1], b.line)
	}
	b.startNear(t)
	b.far.up(b.near.joinArgs()...)
	b.startServers(t)
	t.Cleanup(b.near.down) // the tasks of a killed node would keep their sockets for minutes
	t.Cleanup(b.far.down)
	for _, way := range budgetWays {
		eventually.NoError(t, way+" leads to a server", func() error {
			c, err := b.open(way)
			if err != nil {
				return err
			}
			return c.Close()
		})
	}
	return b
}

// startNear starts the node from a thread that imitates the kernel, and that lives as long as the node.
func (b *budgetLab) startNear(t *testing.T) {
	n := b.near
	log, err := os.Create(n.log)
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	cmd := n.command(context.Background(), "up", "--foreground", "--hostname", n.name, "--advertise-addr", n.addr)
	cmd.Env, cmd.Stderr = append(cmd.Env, fmt.Sprintf("GOMEMLIMIT=%dMiB", b.mebibytes/4*3)), log
	cmd.SysProcAttr = cmp.Or(cmd.SysProcAttr, new(syscall.SysProcAttr))
	cmd.SysProcAttr.Pdeathsig = syscall.SIGKILL
	started := make(chan error)
	go func() {
		started <- errors.Join(lab.ImitateStockLinux(!b.oldKernel), n.host.Do(func() (err error) {
			n.process, err = lab.Launch(cmd)
			return err
		}))
		if n.process != nil {
			<-n.process.Done()
		}
	}()
	if err := <-started; err != nil {
		t.Fatal(err)
	}
	t.Cleanup(n.kill)
	n.waitReady()
	n.tolerateAbsence()
}

func (b *budgetLab) startServers(t *testing.T) {
	n, exe := b.near, testProgram(t)
	n.must("network", "create", "--attachable", "net")
	n.serve("near", "--constraint", "node.hostname==near", "--network", "net", "-p", "6000:7000", "--env", agentEnv+"=1", "host", exe, "bulk")
	n.serve("far", "--constraint", "node.hostname==far", "--network", "net", "--env", agentEnv+"=1", "host", exe, "bulk")
	n.sandbox([]string{"--network", "net"}, exe, "bulk", b.taskSocket(), hostPort(b.far.addr, 7000))
	n.attend(n.command(t.Context(), "proxy", "--network", "net", "--listen", "1081"))
	n.attend(n.command(t.Context(), "forward", "--network", "net", "9000", "far:7000"))
	outside := exec.Command(exe, "bulk")
	outside.Env = b.far.env
	b.far.attend(outside)
}

// startGuest adds the way "guest": the forward of a guest on the far machine, with the 256 MiB of a sidecar.
func (b *budgetLab) startGuest(t *testing.T) *node {
	g := newNode(t, b.far.host, "guest", b.far.addr)
	g.env = []string{"GOMEMLIMIT=192MiB", "OVND_GUEST_ONLY=1"}
	g.start("up", "--foreground", "--join", b.near.must("invite", "create", "-q", "pods", "--network", "net"))
	g.waitReady()
	g.attend(g.command(t.Context(), "forward", "--network", "net", "9000", "tasks.near:7000")).waitOutput("leads to")
	return g
}

func (b *budgetLab) taskSocket() string { return filepath.Join(filepath.Dir(b.near.stateDir), "task") }

// open returns a connection on which the server has answered a first, small request.
func (b *budgetLab) open(way string) (c net.Conn, err error) {
	switch way {
	case "egress":
		c, err = receiveSocket(b.taskSocket())
	case "published":
		c, err = hostDialer{b.far.host}.Dial("tcp", hostPort(b.near.addr, 6000))
	case "forward":
		c, err = hostDialer{b.near.host}.Dial("tcp", "127.0.0.1:9000")
	case "guest":
		c, err = hostDialer{b.far.host}.Dial("tcp", "127.0.0.1:9000")
	case "proxy":
		socks, _ := proxy.SOCKS5("tcp", "127.0.0.1:1081", nil, hostDialer{b.near.host}) // it never fails
		c, err = socks.Dial("tcp", "far:7000")
	}
	if err != nil {
		return nil, err
	}
	if err := transferBulk(c, bulkDown, 1); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

type hostDialer struct{ host *lab.Host }

func (d hostDialer) Dial(network, address string) (c net.Conn, err error) {
	err = d.host.Do(func() error {
		c, err = net.DialTimeout(network, address, dialPatience)
		return err
	})
	return c, err
}
