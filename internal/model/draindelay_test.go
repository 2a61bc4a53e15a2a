package model

import (
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/testutil/claimtest"
)

func TestOf(t *testing.T) {
	for value, want := range map[string]time.Duration{"20s": 20 * time.Second, " 20S ": 20 * time.Second, "1m30s": 90 * time.Second, "5m": MaxDrainDelay, "0s": 0, "0": 0} {
		if got, err := DrainDelayOf(map[string]string{LabelDrainDelay: value}); got != want || err != nil {
			t.Errorf("%q: %v, %v", value, got, err)
		}
	}
	for _, value := range []string{"", "20", "-1s", "soon", "5m1s", "9999999999h"} {
		got, err := DrainDelayOf(map[string]string{LabelDrainDelay: value})
		if got != 0 || err == nil || !strings.Contains(err.Error(), LabelDrainDelay) || !strings.Contains(err.Error(), "such as 20s, from 0s to 5m") {
			t.Errorf("%q: %v, %v", value, got, err)
		}
	}
}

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

func TestLimitIsDocumented(t *testing.T) { claimtest.Documented(t, "drain-delay", MaxDrainDelay) }
