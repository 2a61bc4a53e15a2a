// Package label declares the labels with the prefix "ovnd." that users set on services and containers.
//
// To add a label, add an entry to this file, and read it with [Typed.Of]. The checks of keys and values, and
// docs/reference/labels.md, follow from the entry. If the label does not work with some services or nodes, package
// internal/cluster/spec says so.
package label

import (
	"time"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// The labels whose values are lists. The keys of rules and allowlists count in any spelling, so that a typing error
// leaves nothing open. Their parsers are policy.ParseRules and policy.CheckEgress, beside the code that enforces them.
var (
	Allow = declare(Label{
		Key: "ovnd.allow.", Places: []Place{OnService}, Values: "clients", Default: "all clients",
		Help: "Only these clients may connect to the port.", Page: "access-reference.md#labels",
	})
	Egress = declare(Label{
		Key: "ovnd.egress", Places: []Place{OnService, OnContainer}, Values: "hosts", Default: "all hosts",
		Help: "Tasks may reach only these outside hosts.", Page: "../guides/egress.md",
	})
	// HostIP exists because SwarmKit's ports have no address. See [HostIPKey] and [ParseHostIPs].
	HostIP = declare(Label{
		Key: "ovnd.host-ip.", Places: []Place{OnTask}, Values: "addresses", Default: "all addresses",
		Help: "A port in host mode opens only on these addresses.", Page: "../guides/stacks.md#how-files-are-read",
	})
)

// The labels with one value.
var (
	Audit = boolean(false, Label{
		Key: "ovnd.audit", Places: []Place{OnService, OnContainer},
		Help: "Rules and the allowlist report violations, but deny nothing.", Page: "access-reference.md#labels",
	})
	IPv6 = boolean(true, Label{
		Key: "ovnd.ipv6", Places: []Place{OnService},
		Help: "Tasks have IPv6 if their node has.", Page: "outside.md#ipv6",
	})
	// Users has the values of owners.Emulation. Without the label, the node chooses by the image.
	Users = choice("", []option[string]{{"all", "all"}, {"ids", "ids"}, {"none", "none"}}, Label{
		Key: "ovnd.users", Places: []Place{OnService, OnTask, OnContainer}, Default: "by the image",
		Help: "How much of several users is emulated.", Page: "images-and-volumes.md#user-ids",
	})
	Balance = choice(directory.BalanceRoundRobin, []option[directory.Balance]{
		{"local", directory.BalanceLocal}, {"client", directory.BalanceClient}, {"round-robin", directory.BalanceRoundRobin},
	}, Label{
		Key: "ovnd.balance", Places: []Place{OnService},
		Help: "Which task gets a connection.", Page: "load-balancing.md#which-task-gets-a-connection",
	})
	ClientAddress = choice(directory.ClientAddressKeep, []option[directory.ClientAddress]{
		{"keep", directory.ClientAddressKeep}, {"proxy-protocol", directory.ClientAddressProxy}, {"node", directory.ClientAddressNode},
	}, Label{
		Key: "ovnd.client-address", Places: []Place{OnService},
		Help: "How tasks learn the addresses of a published port's clients.", Page: "load-balancing.md#the-clients-address",
	})
	VIP = exactChoice(directory.DefaultWay, []option[directory.Way]{{"proxy", directory.Proxied}, {"direct", directory.Direct}}, Label{
		Key: "ovnd.vip", Places: []Place{OnService}, Default: "`direct`",
		Help: "How connections to the VIP reach a task.", Page: "load-balancing.md#vips",
	})
	Volumes = exactChoice("", []option[string]{{VolumesPin, VolumesPin}, {VolumesAny, VolumesAny}, {"", ""}}, Label{
		Key: "ovnd.volumes", Places: []Place{OnService, OnTask}, Default: "writable volumes pin",
		Help: "Whether tasks stay on the node that has their volumes.", Page: "services.md#volumes",
	})
	StableSlots = exactChoice(false, []option[bool]{{"stable", true}, {"", false}}, Label{
		Key: "ovnd.slots", Places: []Place{OnService}, Default: "off",
		Help: "Each slot keeps its name, addresses and volumes.", Page: "services.md#stable-slots",
	})
	// DrainDelay is zero without the label: see model.DefaultDrainDelayOf.
	DrainDelay = duration(MaxDrainDelay, Label{
		Key: "ovnd.drain-delay", Places: []Place{OnService}, Default: "by the reverse proxy",
		Help: "How long a stopping task keeps serving.", Page: "services.md#reverse-proxies",
	})
)

const (
	// VolumesPin keeps a slot also with the volumes that it only reads, and lets all slots share one copy of a volume.
	VolumesPin = "pin"
	// VolumesAny says that any node's copy of the volumes will do, as for caches. Placement is Swarm's.
	VolumesAny = "any"

	// MaxDrainDelay limits the drain delay, and so also the time that a user waits for a node to stop.
	MaxDrainDelay = 5 * time.Minute

	// Deployed is ovnd's own label on the services of stacks. It records which protections a deploy has set.
	Deployed = "ovnd.deployed"
)
