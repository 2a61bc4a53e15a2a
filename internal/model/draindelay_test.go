package model

import (
	"testing"
	"time"
)

func TestMessage(t *testing.T) {
	const released = "draining for 1m30s before its stop signal"
	if delay, ok := ParseDrainDelayMessage(released); !ok || DrainDelayMessage(delay) != released || delay != 90*time.Second {
		t.Errorf("%v, %t", delay, ok)
	}
	for _, other := range []string{"started", "20s", "draining for 20s", "draining for ever before its stop signal"} {
		if _, ok := ParseDrainDelayMessage(other); ok {
			t.Errorf("%q counts as a delay", other)
		}
	}
}
