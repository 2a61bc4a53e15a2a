package model

import (
	"slices"
	"strings"
)

// OwnSysctls names the sysctls of [IsOwnSysctl] for messages.
const OwnSysctls = "net.*, kernel.shm*, kernel.msg*, kernel.sem and fs.mqueue.*"

// ipcSysctls are those of System V IPC that Docker accepts.
var ipcSysctls = []string{
	"kernel.msgmax", "kernel.msgmnb", "kernel.msgmni", "kernel.sem", "kernel.shmall", "kernel.shmmax", "kernel.shmmni", "kernel.shm_rmid_forced",
}

// IsOwnSysctl reports whether a kernel parameter belongs to a container's namespaces, and not to the machine.
func IsOwnSysctl(name string) bool { return strings.HasPrefix(name, "net.") || IsIPCSysctl(name) }

// IsIPCSysctl reports whether a kernel parameter belongs to an IPC namespace.
func IsIPCSysctl(name string) bool {
	return slices.Contains(ipcSysctls, name) || strings.HasPrefix(name, "fs.mqueue.")
}
