package directory

import "strings"

// A Balance says which task of a service gets a connection. The numbers are those in gossip and in messages to guests.
// Unknown ones mean BalanceRoundRobin.
type Balance uint32

// The values of the label ovnd.balance.
const (
	BalanceRoundRobin Balance = iota
	BalanceLocal              // the tasks of the client's node take turns; without one, all do
	BalanceClient             // each client's address keeps to one task
)

// SlotName returns the name that a task shares with those that replace it: web.1 for web.1.TASK-ID, and in a global
// service web.NODE-ID. For other endpoints it returns Name.
func (ep *Endpoint) SlotName() string {
	if i := strings.LastIndexByte(ep.Name, '.'); ep.ServiceID != "" && i > len(ep.ServiceName) && !ep.IsGuest() {
		return ep.Name[:i]
	}
	return ep.Name
}
