package config

import (
	"os"
	"strings"

	"github.com/ovnd/ovnd/internal/disk/jsonfile"
	"github.com/ovnd/ovnd/internal/disk/statedir"
)

// A machine identifies where a node runs, so that machines which share a home
// directory notice each other.
type machine struct {
	Hostname     string
	ID           string // of machine-id(5); empty: the system has none
	PIDNamespace string // differs between containers
}

func thisMachine() machine {
	var m machine
	m.Hostname, _ = os.Hostname()
	id, _ := os.ReadFile("/etc/machine-id")
	m.ID = strings.TrimSpace(string(id))
	m.PIDNamespace, _ = os.Readlink("/proc/self/ns/pid")
	return m
}

// same reports whether both are the same machine. A host name alone does not
// tell: laptops get another one from each network.
func (m machine) same(o machine) bool {
	sameSystem := m.PIDNamespace == o.PIDNamespace || m.Hostname == o.Hostname
	return m.ID == o.ID && sameSystem
}

func machineFile(stateDir string) string { return statedir.Machine.In(stateDir) }

func saveMachine(p Paths) error { return jsonfile.SaveCache(machineFile(p.StateDir), thisMachine()) }

// OtherMachine returns the host name of the machine on which the node of these
// directories runs, or ran last, if that is not this machine; otherwise "".
func (p Paths) OtherMachine() string {
	var last machine
	if err := jsonfile.Load(machineFile(p.StateDir), &last); err != nil || last == (machine{}) || last.same(thisMachine()) {
		return ""
	}
	return last.Hostname
}
