package model

import (
	"fmt"
	"strings"
	"time"
)

// This file has the label ovnd.drain-delay, its default, and the texts by which a task's status shows the delay.
//
// A task keeps serving for its drain delay after it has left DNS, the load balancers and the API's list of running tasks.
// This gives clients that have cached its address time to notice. Then the task gets its stop signal.

const (
	// LabelDrainDelay is the service's label. Its value is a duration, such as 20s.
	LabelDrainDelay = "ovnd.drain-delay"
	// MaxDrainDelay limits the delay, and so also the time that a user waits for a node to stop.
	MaxDrainDelay = 5 * time.Minute
)

// DrainDelayOf returns the delay that a service's labels ask for. It is zero without the label, and with an error.
func DrainDelayOf(labels map[string]string) (time.Duration, error) {
	value, ok := labels[LabelDrainDelay]
	if !ok {
		return 0, nil
	}
	delay, err := time.ParseDuration(strings.ToLower(strings.TrimSpace(value)))
	if err != nil || delay < 0 || delay > MaxDrainDelay {
		return 0, fmt.Errorf("label %s=%q: want a duration with a unit, such as 20s, from 0s to %.0fm", LabelDrainDelay, value, MaxDrainDelay.Minutes())
	}
	return delay, nil
}

// The default delays for reverse proxies that poll the API for the addresses of tasks. Each covers the proxy's default
// interval between two polls, and the time until it has applied the result.
const (
	traefikDelay = 20 * time.Second
	caddyDelay   = 35 * time.Second
)

// DefaultDrainDelayOf returns the delay that the reverse proxies in a service's labels need, which may be zero. It returns
// nil if the service has the label ovnd.drain-delay. A task's node adapts the default: see workload.Task.delayLocked.
func DefaultDrainDelayOf(labels map[string]string) *time.Duration {
	switch _, hasLabel := labels[LabelDrainDelay]; {
	case hasLabel:
		return nil
	case CaddyUsesTasks(labels):
		return new(caddyDelay)
	case TraefikUsesTasks(labels):
		return new(traefikDelay)
	}
	return new(time.Duration(0))
}

// The parts of a status message around the delay. Managers of other versions parse them, so they must not change.
const messagePrefix, messageSuffix = "draining for ", " before its stop signal"

// DrainDelayMessage returns the status message of a task whose delay has begun. The task keeps it until it has ended.
func DrainDelayMessage(delay time.Duration) string {
	return messagePrefix + delay.String() + messageSuffix
}

// ParseDrainDelayMessage returns the delay in a result of [DrainDelayMessage]. ok is false for other messages.
func ParseDrainDelayMessage(message string) (delay time.Duration, ok bool) {
	text, hasPrefix := strings.CutPrefix(message, messagePrefix)
	text, hasSuffix := strings.CutSuffix(text, messageSuffix)
	if !hasPrefix || !hasSuffix {
		return 0, false
	}
	delay, err := time.ParseDuration(text)
	return delay, err == nil
}

// SuccessorWaits is the reason that a task shows while it waits for the delay of the task that it replaces.
const SuccessorWaits = "waiting for the old task's drain delay"
