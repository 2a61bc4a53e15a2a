package gso

import (
	"fmt"
	"syscall"
	"testing"
)

func TestFallback(t *testing.T) {
	for _, c := range []struct {
		name    string
		results []error // of the first writes
		want    string  // the sizes of the writes, the result, and whether the next run is split at once
	}{
		{"a run passes", nil, "[25] 3 <nil> false"},
		{"a narrow path", []error{syscall.EMSGSIZE}, "[25 10 10 5] 3 <nil> true"},
		{"a narrow path of an older kernel", []error{syscall.EINVAL}, "[25 10 10 5] 3 <nil> true"},
		{"IPsec", []error{syscall.EIO}, "[25 10 10 5] 3 <nil> true"},
		{"no route", []error{syscall.ENETUNREACH}, fmt.Sprint("[25] 0 ", syscall.ENETUNREACH, " false")},
		{"no fragments", []error{syscall.EINVAL, syscall.EMSGSIZE, syscall.EAGAIN}, fmt.Sprint("[25 10 10 5] 1 ", syscall.EMSGSIZE, " false")},
		{"a full buffer", []error{syscall.EIO, nil, syscall.EAGAIN}, fmt.Sprint("[25 10 10] 1 ", syscall.EAGAIN, " false")},
	} {
		var f Fallback
		var sizes []int
		sent, err := f.Send(make([]byte, 25), 10, true, func(data []byte) error {
			if sizes = append(sizes, len(data)); len(sizes) > len(c.results) {
				return nil
			}
			return c.results[len(sizes)-1]
		})
		if got := fmt.Sprint(sizes, sent, err, f.Active()); got != c.want {
			t.Errorf("%s: %s, want %s", c.name, got, c.want)
		}
	}
}

// A route may change, so UDP_SEGMENT is tried again.
func TestFallbackEnds(t *testing.T) {
	var f Fallback
	f.Store(RetryAfter)
	writes := 0
	for range RetryAfter + 1 {
		_, _ = f.Send(make([]byte, 2), 1, true, func([]byte) error { writes++; return nil })
	}
	if want := 2*RetryAfter + 1; writes != want || f.Active() {
		t.Errorf("%d writes, want %d; active: %t", writes, want, f.Active())
	}
}
