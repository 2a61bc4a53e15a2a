package confine

import (
	"path/filepath"
	"slices"
	"sync"
)

// MaskedPaths returns the parts of /proc and /sys that Docker hides from containers, because
// they show the machine.
var MaskedPaths = sync.OnceValue(func() []string {
	heat, _ := filepath.Glob("/sys/devices/system/cpu/cpu*/thermal_throttle") // the pattern is right
	return slices.Concat([]string{
		"/proc/acpi", "/proc/asound", "/proc/interrupts", "/proc/kcore", "/proc/keys", "/proc/latency_stats", "/proc/sched_debug",
		"/proc/scsi", "/proc/timer_list", "/proc/timer_stats", "/sys/devices/virtual/powercap", "/sys/firmware",
	}, heat)
})

// ReadonlyPaths returns the parts of /proc that containers cannot write to, as with Docker.
// This matters if root runs the node, because a container then has root's user ID.
func ReadonlyPaths() []string {
	return []string{"/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"}
}
