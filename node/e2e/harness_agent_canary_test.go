package e2e

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"time"
)

// clearMark is part of datagrams that a test forges. No agent on an encrypted network
// may receive them.
const clearMark = "clear-text-4f60ab12"

// clearHeard is printed by an agent that has received one.
const clearHeard = "agent: clear text came"

// canaryPatience is the timeout for an answer in attempts that may fail.
const canaryPatience = 3 * time.Second

// canaryInterval is how often a datagram is sent again, because the first ones may come
// before the nodes know each other.
const canaryInterval = 250 * time.Millisecond

// exchangeCanary sends a text over UDP and TCP and checks that it is echoed. It repeats
// the datagram at the interval.
func exchangeCanary(to, text string, patience, interval time.Duration) error {
	udp, err := net.Dial("udp", withPort(to, agentPort))
	if err != nil {
		return err
	}
	defer udp.Close()
	back := make([]byte, len(text))
	n := 0
	err = os.ErrDeadlineExceeded
	for end := time.Now().Add(patience); errors.Is(err, os.ErrDeadlineExceeded) && time.Now().Before(end); {
		if _, err := udp.Write([]byte(text)); err != nil {
			return err
		}
		_ = udp.SetReadDeadline(time.Now().Add(interval))
		n, err = udp.Read(back)
	}
	if err != nil || string(back[:n]) != text {
		return fmt.Errorf("UDP echo of %d bytes: %q, %w", n, back[:n], err)
	}
	tcp, err := net.DialTimeout("tcp", withPort(to, agentPort+1), patience)
	if err != nil {
		return err
	}
	defer tcp.Close()
	_ = tcp.SetDeadline(time.Now().Add(patience))
	if _, err := tcp.Write([]byte(text)); err != nil {
		return err
	}
	if _, err := io.ReadFull(tcp, back); err != nil || string(back) != text {
		return fmt.Errorf("TCP echo: %q, %w", back, err)
	}
	return nil
}

// A sprayer sends a text to an agent repeatedly, and ignores failures.
type sprayer struct {
	quit, ended  chan struct{}
	sent, back   int // datagrams
	tried, opens int // connections
}

// sprayed counts a sprayer's attempts and successes.
type sprayed struct{ Sent, Back, Tried, Opened int }

func startSpray(to, text string) *sprayer {
	s := &sprayer{quit: make(chan struct{}), ended: make(chan struct{})}
	go s.run(to, []byte(text))
	return s
}

func (s *sprayer) stop() sprayed {
	if s == nil {
		return sprayed{}
	}
	close(s.quit)
	<-s.ended
	return sprayed{s.sent, s.back, s.tried, s.opens}
}

func (s *sprayer) run(to string, text []byte) {
	defer close(s.ended)
	in := make([]byte, 65536)
	for round := 0; ; round++ {
		select {
		case <-s.quit:
			return
		case <-time.After(10 * time.Millisecond):
		}
		udp, err := net.Dial("udp", withPort(to, agentPort))
		if err != nil {
			continue
		}
		for range 4 {
			// Use several sizes, so that datagrams are encrypted both one by one and in
			// groups.
			datagram := bytes.Repeat(text, 1+round%32)
			if _, err := udp.Write(datagram); err == nil {
				s.sent++
			}
		}
		_ = udp.SetReadDeadline(time.Now().Add(20 * time.Millisecond))
		for err = nil; err == nil; {
			if _, err = udp.Read(in); err == nil {
				s.back++
			}
		}
		udp.Close()
		if round%16 == 0 {
			s.connect(to, text)
		}
	}
}

func (s *sprayer) connect(to string, text []byte) {
	s.tried++
	tcp, err := net.DialTimeout("tcp", withPort(to, agentPort+1), 100*time.Millisecond)
	if err != nil {
		return
	}
	defer tcp.Close()
	_ = tcp.SetDeadline(time.Now().Add(200 * time.Millisecond))
	if _, err := tcp.Write(text); err == nil {
		if _, err := io.ReadFull(tcp, make([]byte, len(text))); err == nil {
			s.opens++
		}
	}
}
