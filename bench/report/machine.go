package report

import (
	"bytes"
	"os"
	"runtime"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// features are the CPU features that matter for encryption and checksums,
// with their names in /proc/cpuinfo on amd64 and arm64.
var features = []string{
	"aes", "pclmulqdq", "vaes", "vpclmulqdq", "avx2", "avx512f", "sha_ni", // amd64
	"pmull", "asimd", "sve", // arm64, which has "aes" too
}

// ThisMachine describes the machine and the process. uid is the user who runs it,
// which a process inside a lab cannot find out. Unknown fields stay empty.
// LoadBefore is the current load, LoadAfter stays 0.
func ThisMachine(uid int) Machine {
	m := Machine{
		Arch:  runtime.GOARCH,
		CPU:   "unknown",
		Cores: runtime.NumCPU(),
		Go:    runtime.Version(),
		UID:   uid,
	}
	var name unix.Utsname
	if unix.Uname(&name) == nil {
		m.Kernel = string(bytes.TrimRight(name.Release[:], "\x00"))
	}
	var info unix.Sysinfo_t
	if unix.Sysinfo(&info) == nil {
		m.MemoryBytes = uint64(info.Totalram) * uint64(info.Unit) //nolint:unconvert // has 32 bits on 32-bit machines
	}
	m.Governor = firstLine("/sys/devices/system/cpu/cpu0/cpufreq/scaling_governor")
	cpu := cpuinfo()
	for _, key := range []string{"model name", "Model", "Hardware"} { // arm64 has no model name
		if v := cpu[key]; v != "" {
			m.CPU = v
			break
		}
	}
	has := " " + cpu["flags"] + cpu["Features"] + " "
	for _, f := range features {
		if strings.Contains(has, " "+f+" ") {
			m.CPUFeatures = append(m.CPUFeatures, f)
		}
	}
	m.Virtualization = virtualization(strings.Contains(has, " hypervisor "))
	m.LoadBefore = Load()
	return m
}

// Load returns the load average of the last minute, 0 if it is unknown.
func Load() float64 {
	one, _, _ := strings.Cut(firstLine("/proc/loadavg"), " ")
	load, _ := strconv.ParseFloat(one, 64)
	return load
}

// virtualization returns the kind of hypervisor or container, as far as an ordinary
// user can find out.
func virtualization(hypervisor bool) string {
	if _, err := os.Stat("/.dockerenv"); err == nil {
		return "container"
	}
	if !hypervisor {
		return "none"
	}
	if product := firstLine("/sys/class/dmi/id/product_name"); product != "" {
		return product
	}
	if clock := firstLine("/sys/devices/system/clocksource/clocksource0/current_clocksource"); clock == "kvm-clock" {
		return "kvm"
	}
	return "hypervisor"
}

// cpuinfo returns the fields of the first CPU in /proc/cpuinfo.
func cpuinfo() map[string]string {
	out := make(map[string]string)
	text, err := os.ReadFile("/proc/cpuinfo")
	if err != nil {
		return out
	}
	for line := range strings.Lines(string(text)) {
		key, value, ok := strings.Cut(line, ":")
		key = strings.TrimSpace(key)
		if _, seen := out[key]; ok && !seen {
			out[key] = strings.TrimSpace(value)
		}
	}
	return out
}

func firstLine(path string) string {
	text, err := os.ReadFile(path)
	if err != nil {
		return ""
	}
	line, _, _ := strings.Cut(string(text), "\n")
	return strings.TrimSpace(line)
}
