package sessions

import (
	"errors"
	"net"
	"sync"

	"github.com/ovnd/ovnd/internal/tcp/splice"
)

// A mergedListener accepts the connections of several listeners.
type mergedListener struct {
	all      []net.Listener
	accepted chan accepted
	closed   chan struct{}
	closing  sync.Once
	work     sync.WaitGroup
}

// accepted is the result of one call of Accept.
type accepted struct {
	conn net.Conn
	err  error
}

// mergeListeners returns a listener that owns all the listeners, and has the address of the first one.
func mergeListeners(all []net.Listener) net.Listener {
	if len(all) == 1 {
		return all[0]
	}
	m := &mergedListener{all: all, accepted: make(chan accepted), closed: make(chan struct{})}
	for _, ln := range all {
		m.work.Go(func() { m.acceptFrom(ln) })
	}
	return m
}

// acceptFrom passes errors on too, so that the caller's backoff slows it down.
func (m *mergedListener) acceptFrom(ln net.Listener) {
	for {
		conn, err := ln.Accept()
		select {
		case m.accepted <- accepted{conn, err}:
		case <-m.closed:
			if err == nil {
				splice.Reset(conn) // as the kernel resets the connections in a closed listener's backlog
			}
			return
		}
	}
}

// Accept implements [net.Listener].
func (m *mergedListener) Accept() (net.Conn, error) {
	select {
	case a := <-m.accepted:
		return a.conn, a.err
	case <-m.closed:
		return nil, net.ErrClosed
	}
}

// Close implements [net.Listener].
func (m *mergedListener) Close() (err error) {
	m.closing.Do(func() {
		close(m.closed)
		for _, ln := range m.all {
			err = errors.Join(err, ln.Close())
		}
		m.work.Wait()
	})
	return err
}

// Addr implements [net.Listener].
func (m *mergedListener) Addr() net.Addr { return m.all[0].Addr() }
