package directory

import (
	"fmt"
	"slices"
	"strings"
)

// LabelBalance is the label of a service that selects its [Balance].
const LabelBalance = "ovnd.balance"

// A Balance says which task of a service gets a connection. The numbers are those in gossip and in messages to guests.
// Unknown ones mean BalanceRoundRobin.
type Balance uint32

// The values of [LabelBalance].
const (
	BalanceRoundRobin Balance = iota
	BalanceLocal              // the tasks of the client's node take turns; without one, all do
	BalanceClient             // each client's address keeps to one task
)

// BalanceOf returns the value of [LabelBalance] among the labels of a service.
func BalanceOf(labels map[string]string) (Balance, error) {
	return choiceOf[Balance](labels, LabelBalance, "round-robin", "local", "client")
}

// choiceOf returns the index of a label's value among values. The first one is the default.
func choiceOf[T ~uint32](labels map[string]string, key string, values ...string) (T, error) {
	text, isSet := labels[key]
	i := slices.Index(values, strings.ToLower(strings.TrimSpace(text)))
	if isSet && i < 0 {
		return 0, fmt.Errorf("label %s=%q: want %s or %s", key, text, strings.Join(values[1:], ", "), values[0])
	}
	return T(max(i, 0)), nil
}

// SlotName returns the name that a task shares with those that replace it: web.1 for web.1.TASK-ID, and in a global
// service web.NODE-ID. For other endpoints it returns Name.
func (ep *Endpoint) SlotName() string {
	if i := strings.LastIndexByte(ep.Name, '.'); ep.ServiceID != "" && i > len(ep.ServiceName) && !ep.IsGuest() {
		return ep.Name[:i]
	}
	return ep.Name
}
