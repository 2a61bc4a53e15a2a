package dataplane

import (
	"context"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func TestPoll(t *testing.T) {
	sw, err := New(Config{NoUnderlay: true})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	ended := make(chan error, 1)
	go func() { ended <- sw.Run(ctx) }()
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(fds[0])
	defer unix.Close(fds[1])

	// The second reader gets all packets after the first has stopped.
	for reader := range 2 {
		got := make(chan byte, 4)
		stop, err := sw.Poll(fds[0], func() (int, bool) {
			b := make([]byte, 1)
			if _, err := unix.Read(fds[0], b); err != nil {
				return 0, false
			}
			got <- b[0]
			return 1, true
		})
		if err != nil {
			t.Fatal(err)
		}
		_, _ = unix.Write(fds[1], []byte{byte(reader)})
		select {
		case b := <-got:
			if int(b) != reader {
				t.Errorf("reader %d has packet %d", reader, b)
			}
		case <-time.After(time.Minute):
			t.Fatalf("reader %d has no packet", reader)
		}
		stop()
	}

	cancel()
	if err := <-ended; err != nil {
		t.Fatal(err)
	}
	if _, err := sw.Poll(fds[0], nil); err == nil {
		t.Error("a closed switch accepts a socket")
	}
}
