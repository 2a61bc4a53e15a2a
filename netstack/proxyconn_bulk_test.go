package netstack

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"

	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/internal/tcp/splice"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

func TestBulkMeter(t *testing.T) {
	type read struct {
		bytes int
		d     direction
	}
	for name, test := range map[string]struct {
		pattern []read
		isBulk  bool
	}{
		"requests":                     {[]read{{100, toSocket}, {100, toStack}}, false},
		"pages of 3 KB":                {[]read{{400, toSocket}, {3000, toStack}}, false},
		"pages of 14 KB":               {[]read{{400, toSocket}, {14000, toStack}}, true},
		"pipelined requests":           {[]read{{1500, toSocket}, {1500, toStack}}, false},
		"messages without answers":     {[]read{{smallMessage, toStack}}, false},
		"a slow download":              {[]read{{1448, toStack}}, true},
		"an upload":                    {[]read{{64 << 10, toSocket}}, true},
		"a download with flow control": {[]read{{16 << 10, toStack}, {16 << 10, toStack}, {13, toSocket}}, true},
		"bulk data in both directions": {[]read{{16 << 10, toStack}, {16 << 10, toSocket}}, true},
		"empty reads between segments": {[]read{{1448, toStack}, {0, toStack}, {0, toSocket}}, true},
	} {
		var fresh, full bulkMeter
		full.fill()
		var leaves, returns bool
		for _, r := range slices.Repeat(test.pattern, 200) {
			leaves = fresh.record(r.bytes, r.d) >= loopBytes || leaves
			returns = full.record(r.bytes, r.d) == 0 || returns
		}
		if leaves != test.isBulk || returns == test.isBulk {
			t.Errorf("%s: leaves the loop: %t, returns to it: %t", name, leaves, returns)
		}
	}
}

// A joined is a connection through a [proxyConn], as its two programs see it.
type joined struct {
	t       *testing.T
	loop    *eventLoop
	inStack net.Conn     // the peer of the stack's end
	socket  *net.TCPConn // the peer of the kernel's socket
	stop    func()       // ends the proxy
}

// onEachWay runs a test for each user of [proxyConn].
func onEachWay(t *testing.T, test func(t *testing.T, j *joined)) {
	for name, open := range map[string]func(*testing.T) *joined{
		"gateway": joinByGateway, "VIP": joinByVIP, "published port": joinByPublishedPort,
	} {
		t.Run(name, func(t *testing.T) {
			j := open(t)
			t.Cleanup(func() { _, _ = j.inStack.Close(), j.socket.Close() })
			deadline := time.Now().Add(testTimeout)
			_, _ = j.inStack.SetDeadline(deadline), j.socket.SetDeadline(deadline)
			j.exchange(1)
			test(t, j)
		})
	}
}

func joinByGateway(t *testing.T) *joined {
	o, accepted := newOutlet(t, EgressConfig{HostLoopback: true}), make(chan *net.TCPConn, 1)
	client := must(o.dial(serve(t, func(c *net.TCPConn) { accepted <- c })))
	return &joined{t, o.loop, client, <-accepted, o.stop}
}

func joinByVIP(t *testing.T) *joined {
	l, servers := newLocalLAN(t)
	listener, h := servers.serve(l.addBackend("10.10.0.11"), 80, nil), l.addHost("10.10.0.20")
	l.publish()
	client := must(dialVIP(t, h, 80))
	return &joined{t, l.b.loop, client, must(listener.AcceptTCP()), l.b.local.close}
}

func joinByPublishedPort(t *testing.T) *joined {
	l, accepted := newLAN(t), make(chan net.Conn, 1)
	serveTCP(t, l.addBackend("10.10.0.11"), 80, func(c net.Conn) {
		accepted <- c
		<-t.Context().Done()
	})
	i, stop := newIngress(t, l)
	port := freePort(t)
	l.publishAt(port)
	i.Update(l.publish())
	client := must(net.DialTCP("tcp4", nil, net.TCPAddrFromAddrPort(netip.AddrPortFrom(loopback, port))))
	return &joined{t, l.b.loop, <-accepted, client, stop}
}

// send passes random bytes from one program to the other, and compares them.
func (j *joined) send(from, to net.Conn, size int) {
	j.t.Helper()
	data, got := randomBytes(size), make([]byte, size)
	var writing sync.WaitGroup
	writing.Go(func() { _, _ = from.Write(data) })
	defer writing.Wait()
	if _, err := io.ReadFull(to, got); err != nil || !bytes.Equal(got, data) {
		j.t.Fatalf("%d bytes arrived wrong or incomplete: %v", size, err)
	}
}

// exchange passes n small requests and their answers.
func (j *joined) exchange(n int) {
	j.t.Helper()
	for range n {
		j.send(j.inStack, j.socket, 200)
		j.send(j.socket, j.inStack, 300)
	}
}

// await waits until the connection is on the loop, or has left it.
func (j *joined) await(onLoop bool) {
	j.t.Helper()
	want := map[bool]string{true: "1 1", false: "0 0"}[onLoop]
	awaitText(j.t, "connections and sockets on the loop", want, func() any { return fmt.Sprint(j.loop.count()) })
}

// returnMessages is the number of small messages after which a connection is back on the loop, with a margin.
const returnMessages = 2 * loopBytes / messageCredit

// TestSmallMessagesStayOnLoop: gVisor's goroutines do nothing for small messages, however many they are, also after bulk
// data in either direction.
func TestSmallMessagesStayOnLoop(t *testing.T) {
	onEachWay(t, func(t *testing.T, j *joined) {
		protocol := j.loop.stack.TransportProtocolInstance(tcp.ProtocolNumber)
		for _, ends := range [][2]net.Conn{{j.inStack, j.socket}, {j.socket, j.inStack}} {
			j.exchange(loopBytes / 200)
			j.await(true)
			j.send(ends[0], ends[1], 16*loopBytes)
			j.await(false)
			j.exchange(returnMessages / 2)
			j.await(true)
		}
		protocol.Pause()
		defer protocol.Resume()
		j.exchange(loopBytes / 200)
	})
}

// TestReturnWithOneDirection: messages that nobody answers bring a connection back, also after a half-close.
func TestReturnWithOneDirection(t *testing.T) {
	for name, ends := range map[string]func(*joined) (from, to net.Conn){
		"to the socket": func(j *joined) (_, _ net.Conn) { return j.inStack, j.socket },
		"to the stack":  func(j *joined) (_, _ net.Conn) { return j.socket, j.inStack },
	} {
		t.Run(name, func(t *testing.T) {
			onEachWay(t, func(t *testing.T, j *joined) {
				from, to := ends(j)
				for _, halfClose := range []bool{false, true} {
					j.send(from, to, 16*loopBytes)
					j.await(false)
					if halfClose {
						_ = to.(interface{ CloseWrite() error }).CloseWrite()
						prints(t, "after the half-close", "EOF", readError(from))
					}
					for range returnMessages {
						j.send(from, to, 100)
					}
					awaitText(t, "connections on the loop", "1", func() any { conns, _ := j.loop.count(); return conns })
				}
				_ = from.Close()
				prints(t, "at the end", "EOF", readError(to))
			})
		})
	}
}

// TestChangingTraffic: no byte is lost or repeated while both directions send, and the connection comes and goes.
func TestChangingTraffic(t *testing.T) {
	onEachWay(t, func(t *testing.T, j *joined) {
		var directions sync.WaitGroup
		for i, ends := range [][2]net.Conn{{j.inStack, j.socket}, {j.socket, j.inStack}} {
			directions.Go(func() {
				random := rand.New(rand.NewPCG(1, uint64(i)))
				for range 1500 {
					size := 1 + random.IntN(smallMessage)
					if random.IntN(60) == 0 {
						size = random.IntN(4 * loopBytes)
					}
					j.send(ends[0], ends[1], size)
				}
			})
		}
		directions.Wait()
	})
}

// TestStopReachesTheLoop: the end of a proxy resets a connection that waits on the loop, although that has no event for
// a closed socket.
func TestStopReachesTheLoop(t *testing.T) {
	onEachWay(t, func(t *testing.T, j *joined) {
		j.send(j.inStack, j.socket, 16*loopBytes)
		j.exchange(returnMessages / 2)
		j.await(true)
		j.stop()
		if err := readError(j.socket); !errors.Is(err, syscall.ECONNRESET) {
			t.Errorf("the socket's peer got %v, want a reset", err)
		}
		wantError(t, readError(j.inStack), "reset")
		j.await(false)
	})
}

// TestOneEventForSeveralReads: one read stops before a FIN and at urgent data, and no further event follows.
func TestOneEventForSeveralReads(t *testing.T) {
	onEachWay(t, func(t *testing.T, j *joined) {
		j.await(true)
		j.whileLoopWaits(func() {
			_ = must(j.socket.SyscallConn()).Control(func(fd uintptr) { _ = unix.Send(int(fd), []byte("a!"), unix.MSG_OOB) })
			_, _ = j.socket.Write([]byte("b"))
		})
		got := make([]byte, 2)
		_, err := io.ReadFull(j.inStack, got)
		prints(t, "around urgent data", "ab <nil>", string(got), err)
	})
	onEachWay(t, func(t *testing.T, j *joined) {
		j.await(true)
		j.whileLoopWaits(func() {
			_, _ = j.socket.Write([]byte("last"))
			_ = j.socket.CloseWrite()
		})
		got, err := io.ReadAll(j.inStack)
		prints(t, "before a FIN", "last <nil>", string(got), err)
	})
}

// TestMessageForFullEndpoint: a message that was read for an endpoint without room arrives later, and before a reset.
func TestMessageForFullEndpoint(t *testing.T) {
	c, peer := hostPairOf(t)
	data, scratch := randomBytes(messageBuffer), make([]byte, messageBuffer)
	_, _ = peer.Write(data)
	splice.Reset(peer)
	eventually.Within(testTimeout).True(t, "the reset has arrived", func() bool { return !socketIsOpen(c) })
	var r fdReader
	var got []byte
	var err error
	_ = must(c.SyscallConn()).Control(func(fd uintptr) {
		for err == nil {
			if err = r.find(int(fd), scratch, loopBytes); err == nil {
				room := make([]byte, 1000)
				got = append(got, room[:must(r.Read(room))]...)
				err = r.finish()
				clear(scratch) // other connections use it
			}
		}
	})
	if !bytes.Equal(got, data) || !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("%d of %d bytes arrived, or wrong ones, and then %v", len(got), len(data), err)
	}
}

func socketIsOpen(c *net.TCPConn) (isOpen bool) {
	_ = must(c.SyscallConn()).Control(func(fd uintptr) {
		isOpen = must(unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)).State != unix.BPF_TCP_CLOSE
	})
	return isOpen
}

// TestSwitchWaitsForSockets: a stack with Poll passes answers on when its function is called, and stops that at its end.
func TestSwitchWaitsForSockets(t *testing.T) {
	var read func() (int, bool)
	var stopped bool
	o := newOutlet(t, EgressConfig{HostLoopback: true, Poll: func(_ int, f func() (int, bool)) (func(), error) {
		read = f
		return func() { stopped = true }, nil
	}})
	accepted := make(chan *net.TCPConn, 1)
	client := must(o.dial(serve(t, func(c *net.TCPConn) { accepted <- c })))
	j := &joined{t, o.loop, client, <-accepted, o.stop}
	defer j.socket.Close()
	j.await(true)
	j.whileLoopWaits(func() {})
	sent := o.Stats().Link.Out
	_, _ = j.socket.Write([]byte("answer"))
	eventually.Within(testTimeout).True(t, "read sends the answer", func() bool { read(); return o.Stats().Link.Out > sent })
	o.stop()
	prints(t, "polling has stopped", "true", stopped)
}

// TestReturnWithoutDescriptors: a connection that cannot leave Go's poller goes on outside the loop.
func TestReturnWithoutDescriptors(t *testing.T) {
	onEachWay(t, func(t *testing.T, j *joined) {
		j.send(j.socket, j.inStack, 16*loopBytes)
		j.await(false)
		var limit unix.Rlimit
		_ = unix.Getrlimit(unix.RLIMIT_NOFILE, &limit)
		func() {
			_ = unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Max: limit.Max})
			defer unix.Setrlimit(unix.RLIMIT_NOFILE, &limit)
			j.exchange(returnMessages)
			j.await(false)
		}()
		j.exchange(returnMessages)
		j.await(true)
	})
}

// TestDuplicateLeavesReserve: a client keeps its descriptor if the duplicate would be one of the budget's reserve.
func TestDuplicateLeavesReserve(t *testing.T) {
	_, c := hostPairOf(t)
	var limit unix.Rlimit
	_ = unix.Getrlimit(unix.RLIMIT_NOFILE, &limit)
	_ = unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: 512, Max: limit.Max})
	defer unix.Setrlimit(unix.RLIMIT_NOFILE, &limit)
	for fd := 0; fd < budget.Published.Limit()-1; {
		fd = must(unix.Dup(0))
		defer unix.Close(fd)
	}
	_, err := takeSocket(c)
	prints(t, "the duplicate is refused, and the client stays open", "true <nil>", errors.Is(err, budget.ErrDescriptors), second(c.Write([]byte{1})))
}

// whileLoopWaits calls f while neither the poller nor the loop goes on.
func (j *joined) whileLoopWaits(f func()) {
	done := make(chan struct{})
	j.loop.post(jobFunc(func() {
		defer close(done)
		j.loop.sockets.mu.Lock()
		defer j.loop.sockets.mu.Unlock()
		f()
	}))
	<-done
}

// TestSpliceOutlivesStack: a connection that would enter the loop of a stack that has ended is reset.
func TestSpliceOutlivesStack(t *testing.T) {
	o := newOutlet(t, EgressConfig{})
	serveTCP(t, o.sandbox, 80, echo)
	far := must(o.DialContext(t.Context(), "tcp", o.sandbox.at(80).String()))
	client, near := hostPairOf(t)
	o.stop()
	Splice(forLoop(near, far), far)
	if err := readError(client); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("the client got %v, want a reset", err)
	}
}
