package e2e

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// The checks of TestWays that go through an update, an outage, an upgrade or a stop.

// repeatUntil calls fn ten times a second until done is closed, and returns the number of calls.
func repeatUntil(done <-chan struct{}, fn func(i int)) int {
	for i := 0; ; i++ {
		select {
		case <-done:
			return i
		case <-time.After(100 * time.Millisecond):
			fn(i)
		}
	}
}

// checkReady: each new flow gets an answer while tasks start. One flow at a time cannot overload a busy machine.
func checkReady(c wayCell) (err error) {
	repeatUntil(c.disrupt(), func(int) {
		if err == nil {
			err = c.checkNewFlow()
		}
	})
	return err
}

func (c wayCell) checkNewFlow() error {
	return c.withFlow(func(conn net.Conn) error {
		_, err := c.describe(conn)
		return err
	})
}

// checkDraining: a session ends in good order with its old task. Other answered flows leave when the task closes its port,
// and flows without answers lose no datagram.
func checkDraining(c wayCell) error {
	clients := []func(wayCell, net.Conn) error{drainSession}
	if c.proto == "udp" {
		resolvers := 1
		if c.name == "the mesh without a local task" {
			resolvers = 32 // more than Linux's default lets a task refuse at once
		}
		clients = append(slices.Repeat([]func(wayCell, net.Conn) error{drainQuestions}, resolvers), drainSession, drainMetrics)
	}
	var opened, finished sync.WaitGroup
	opened.Add(len(clients)) // all at once, because the first client may wait before the last one starts
	errs := make([]error, len(clients))
	for i, client := range clients {
		isOpen, own := sync.OnceFunc(opened.Done), c
		own.disrupt = func() <-chan struct{} { isOpen(); opened.Wait(); return c.disrupt() }
		finished.Go(func() {
			defer isOpen()
			errs[i] = c.withFlow(func(conn net.Conn) error { return client(own, conn) })
		})
	}
	finished.Wait()
	return errors.Join(errs...)
}

// drainSession talks to its task until that says goodbye, as a call or a download does.
func drainSession(c wayCell, conn net.Conn) error {
	task, err := c.ask(conn, "session")
	if err != nil {
		return err
	}
	over := c.disrupt()
	go repeatUntil(over, func(int) { sendCommand(conn, "describe") })
	for {
		switch answer, err := c.receive(conn); {
		case err != nil:
			return fmt.Errorf("a session: %w", err)
		case answer == goodbye:
			return nil
		case !strings.HasPrefix(answer, task):
			return fmt.Errorf("a session: %w", errOtherTask)
		}
	}
}

// drainQuestions keeps its socket, as a DNS resolver does. It may lose a question in the socket that its task closes, the next
// one to the closed port, and one more on a busy machine.
func drainQuestions(c wayCell, conn net.Conn) error {
	const maxLost, pause = 3, 400 * time.Millisecond
	var answers lockedBuffer
	go func() {
		for buf := make([]byte, 64); ; {
			if n, err := conn.Read(buf); err == nil {
				fmt.Fprintf(&answers, "%s\n", buf[:n])
			} else if errors.Is(err, net.ErrClosed) {
				return
			}
		}
	}()
	return c.sendNumbered(conn, "echo", pause, maxLost, answers.String)
}

// drainMetrics keeps its socket and gets no answers, as a client of StatsD does.
func drainMetrics(c wayCell, conn net.Conn) error {
	return c.sendNumbered(conn, "record", 0, 0, func() string {
		journal, _ := os.ReadFile(c.swarm.journal) // without it all count as lost
		return string(journal)
	})
}

// sendNumbered repeats a command during the disruption, with an extra pause. The arguments of all but maxLost have to appear in arrived.
func (c wayCell) sendNumbered(conn net.Conn, command string, pause time.Duration, maxLost int, arrived func() string) error {
	tag := rand.Text()[:8] + "-"
	total := repeatUntil(c.disrupt(), func(i int) {
		sendCommand(conn, command+" "+tag+strconv.Itoa(i))
		time.Sleep(pause) // sets the rate
	})
	return eventually.Within(c.patience).Poll(func() error {
		if n := strings.Count(arrived(), tag); n < total-maxLost || n > total {
			return fmt.Errorf("%w: %d of %d commands %q have arrived", errLost, n, total, command)
		}
		return nil
	})
}

// An idleFlow is a session, and the server's view of it before the disruption.
type idleFlow struct {
	conn net.Conn
	view flowView
}

// checkIdleFlows: sessions that are silent during the disruption keep their tasks and source ports.
func checkIdleFlows(c wayCell) error {
	flows := make([]idleFlow, 8)
	for i := range flows {
		f := &flows[i]
		err := f.open(c)
		if f.conn != nil {
			defer f.conn.Close() //nolint:gocritic // all stay open
		}
		if err != nil {
			return errors.New(err.Error()) // no limit excuses a failure before the disruption
		}
	}
	<-c.disrupt()
	// In this order round robin cannot give forgotten flows their tasks again.
	slices.SortFunc(flows, func(a, b idleFlow) int { return strings.Compare(a.view.task, b.view.task) })
	var worst error
	for _, f := range flows {
		switch err := c.expectView(f.conn, f.view); {
		case errors.Is(err, errLost):
			return err
		case errors.Is(err, errOtherTask) || worst == nil:
			worst = err
		}
	}
	return worst
}

func (f *idleFlow) open(c wayCell) (err error) {
	if f.conn, err = c.dial(); err != nil {
		return err
	}
	if _, err = c.ask(f.conn, "session"); err != nil {
		return err
	}
	f.view, err = c.describe(f.conn)
	return err
}

func (l *wayLine) endsInSidecar() bool { return strings.HasPrefix(l.to, "sidecar-") }

// checkCutByUpgrade leaves the sidecars out, which are not upgraded.
func checkCutByUpgrade(c wayCell) error {
	if c.endsInSidecar() {
		return nil
	}
	return checkCut(c)
}

// checkCut: both ends of a silent connection get a reset, because an EOF would make half of a download or upload look
// complete. So does a client that has sent all of its request, and has closed its direction.
func checkCut(c wayCell) error {
	return c.withFlow(func(open net.Conn) error {
		return c.withFlow(func(halfClosed net.Conn) error {
			openTag, halfTag := rand.Text(), rand.Text()
			_, err1 := c.ask(open, "watch "+openTag)
			_, err2 := c.ask(halfClosed, "watch "+halfTag)
			err3 := halfClosed.(framedConn).Conn.(*net.TCPConn).CloseWrite()
			if err := errors.Join(err1, err2, err3, c.expectServerEnd(halfTag, io.EOF)); err != nil {
				return fmt.Errorf("before the cut: %w", err)
			}
			<-c.disrupt()
			c.patience = dialPatience // the last round of probes after a restart begins after 15 s
			return errors.Join(c.expectReset("the client", open), c.expectReset("the half-closed client", halfClosed),
				c.expectServerEnd(openTag, syscall.ECONNRESET))
		})
	})
}

func (c wayCell) expectReset(who string, conn net.Conn) error {
	if _, err := c.receive(conn); !errors.Is(err, syscall.ECONNRESET) {
		return fmt.Errorf("%s got %v, want a reset", who, err)
	}
	return nil
}

// expectServerEnd checks the error that has ended the server's read, after the command "watch".
func (c wayCell) expectServerEnd(tag string, want error) error {
	var got string
	err := eventually.Within(c.patience).Poll(func() error {
		journal, _ := os.ReadFile(c.swarm.journal) // without it the line is missing
		_, rest, _ := strings.Cut(string(journal), tag+": ")
		var complete bool
		if got, _, complete = strings.Cut(rest, "\n"); !complete {
			return fmt.Errorf("the server still waits, want %v", want)
		}
		return nil
	})
	if err == nil && !strings.HasSuffix(got, want.Error()) {
		err = fmt.Errorf("the server got %s, want %v", got, want)
	}
	return err
}
