package sandbox

import (
	"context"
	"fmt"
	"io"
	"net"
	"strconv"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// sendAndEnd writes args[1] bytes to args[0] and exits at once.
func sendAndEnd(args []string) error {
	c, err := net.DialTimeout("tcp", args[0], patience)
	if err != nil {
		return err
	}
	n, err := strconv.Atoi(args[1])
	if err != nil {
		return err
	}
	// All data is in the kernel's buffers before the peer reads any.
	if err := c.(*net.TCPConn).SetWriteBuffer(2 * n); err != nil {
		return err
	}
	_, err = c.Write(make([]byte, n))
	return err
}

// countLate accepts one connection at args[0] and reads it after its own standard input
// has ended. It prints the number of bytes and how the connection ended.
func countLate(args []string) error {
	l, err := net.Listen("tcp", args[0])
	if err != nil {
		return err
	}
	fmt.Println("listening")
	c, err := l.Accept()
	if err != nil {
		return err
	}
	var b [1]byte
	_, _ = c.Read(b[:]) // the peer is about to end
	time.Sleep(300 * time.Millisecond)
	n, err := io.Copy(io.Discard, c)
	fmt.Println(n+1, err)
	return nil
}

// joinWhileAttached forwards between two sandboxes until a is detached.
func (n *fakeNode) joinWhileAttached(a, b string) (done func()) {
	ctx, cancel := context.WithCancel(n.t.Context())
	finish := n.join(ctx, a, b)
	go func() {
		defer cancel()
		for ctx.Err() == nil {
			n.mu.Lock()
			attached := n.attached[a] != nil
			n.mu.Unlock()
			if !attached {
				return
			}
			time.Sleep(time.Millisecond)
		}
	}()
	return func() { cancel(); finish() }
}

// Data that a program has sent before it ends still arrives, and so does the end of the
// stream. `ovnd run` does not wait for that.
func TestSentDataOutlivesProgram(t *testing.T) {
	const size = 200_000 // allowed by net.core.wmem_max on all systems
	send, count := helper(t, "send", "10.10.0.3:7", strconv.Itoa(size)), helper(t, "count", "10.10.0.3:7")
	for _, task := range []bool{false, true} {
		t.Run(fmt.Sprintf("task=%t", task), func(t *testing.T) {
			n := newFakeNode(t)
			to, from := n.spec(3), n.spec(4)
			reader := startCLI(t, testRun{Spec: to, Args: count.Args, Env: count.Env})
			reader.expect("listening")
			var end func()
			if task {
				s := startTestTask(t, n, from, Task{Args: send.Args, Env: send.Env})
				end = func() { waitFor(t, "the task ends", s.Exited()) }
			} else {
				c := startCLI(t, testRun{Spec: from, Args: send.Args, Env: send.Env})
				n.wait("attached", func() bool { return n.attached[from.ID] != nil })
				end = func() { c.exits(0) }
			}
			defer n.joinWhileAttached(from.ID, to.ID)()
			end()
			reader.expect(fmt.Sprint(size, " <nil>"))
			reader.exits(0)
			n.wait("detached", func() bool { return n.attached[from.ID] == nil })
		})
	}
}

// Background jobs of a shell end with the shell, and with a signal to `ovnd run`.
func TestBackgroundJobsEnd(t *testing.T) {
	n := newFakeNode(t)
	prompt(t, func() {
		c := startCLI(t, testRun{Spec: n.spec(3), Args: []string{"sh", "-c", "sleep 1000 & exit 7"}})
		c.exits(7)
	})
	c := startCLI(t, testRun{Spec: n.spec(4), Args: []string{"sh", "-c", "setsid sleep 1000 & echo ready; wait"}})
	c.expect("ready")
	prompt(t, func() {
		c.signal(unix.SIGTERM)
		c.exits(128 + int(unix.SIGTERM))
	})
}
