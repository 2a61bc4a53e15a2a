package model

import (
	"strings"
	"time"

	"github.com/ovnd/ovnd/internal/label"
)

// This file has the default of the label ovnd.drain-delay, and the texts by which a task's status shows the delay.
//
// A task keeps serving for its drain delay after it has left DNS, the load balancers and the API's list of running tasks.
// This gives clients that have cached its address time to notice. Then the task gets its stop signal.

// The default delays for reverse proxies that poll the API for the addresses of tasks. Each covers the proxy's default
// interval between two polls, and the time until it has applied the result.
const (
	traefikDelay = 20 * time.Second
	caddyDelay   = 35 * time.Second
)

// DefaultDrainDelayOf returns the delay that the reverse proxies in a service's labels need, which may be zero. It returns
// nil if the service has the label ovnd.drain-delay. A task's node adapts the default: see workload.Task.delayLocked.
func DefaultDrainDelayOf(labels map[string]string) *time.Duration {
	switch {
	case label.DrainDelay.IsSet(labels):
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
