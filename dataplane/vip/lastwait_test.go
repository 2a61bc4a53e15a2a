package vip

import (
	"testing"
	"testing/synctest"
	"time"
)

// The client of a silent last backend gets its reset after lastWait, whenever its kernel repeats the SYN.
func TestLastBackendIsAwaited(t *testing.T) {
	for kernel, pauses := range map[string][]time.Duration{"6.1": {0, 1, 2, 4}, "6.5": {0, 1, 1, 1, 1, 1, 2, 4}} {
		synctest.Test(t, func(t *testing.T) {
			p, began := newPort(t, newRoundRobin("10.10.0.11")), time.Now()
			for _, seconds := range pauses {
				time.Sleep(seconds * time.Second)
				if _, v := p.send(message{from: client4, to: service4, flags: syn, seq: 7}); v != Translated {
					t.Fatalf("Linux %s: the SYN after %v has the verdict %v", kernel, time.Since(began), v)
				}
			}
			var frame []byte
			for frame == nil {
				frame, _ = (<-p.all.Jobs()).Run()
			}
			if m := parse(t, frame); m.flags != rst|ack || time.Since(began) != 12*time.Second {
				t.Errorf("Linux %s: the client gets %+v after %v, want a reset after 12 s", kernel, m, time.Since(began))
			}
		})
	}
}
