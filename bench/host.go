package bench

import (
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/ovnd/ovnd/lab"
)

// processStart is the zero of this process's clock.
var processStart = time.Now()

// hostBusy returns a counter of the time in which CPUs were not idle, summed over all CPUs.
// Only the difference of two readings in one process has a meaning. Its resolution is 10 ms.
func hostBusy() (time.Duration, error) {
	stat, err := os.ReadFile("/proc/stat")
	if err != nil {
		return 0, err
	}
	return busyTime(string(stat), time.Since(processStart))
}

// busyTime subtracts the idle time in the text of /proc/stat from the elapsed time of all CPUs.
// A tickless kernel measures idle time with a clock. It only samples the other columns at its tick,
// so they miss paced traffic, or count it many times over. Steal time is not subtracted, because it
// overlaps idle time whenever a virtual CPU wakes up late.
func busyTime(stat string, elapsed time.Duration) (time.Duration, error) {
	var user, nice, system, idle, iowait time.Duration // in units of 10 ms, see proc_stat(5)
	if _, err := fmt.Sscanf(stat, "cpu %d %d %d %d %d", &user, &nice, &system, &idle, &iowait); err != nil {
		return 0, fmt.Errorf("/proc/stat: %w", err)
	}
	cpus := strings.Count(stat, "\ncpu") // also those that this process may not use
	return time.Duration(cpus)*elapsed - (idle+iowait)*10*time.Millisecond, nil
}

// usage is what a process has used since its start, according to the kernel.
// io_uring operations are missing there; the process counts them itself.
type usage struct {
	cpu time.Duration
	// calls is the number of reads and writes of files, which includes TUN devices,
	// plus the datagrams that the host sent and received: one for each system call,
	// whatever the number of segments. Other system calls (epoll, futex) are not
	// counted.
	calls uint64
	// moved is the number of bytes that these reads and writes copied between
	// process and kernel. Bytes of sockets are in octets.
	moved uint64
	// octets is the number of bytes that the host sent and received on the
	// underlay.
	octets uint64
}

// usageOf reads the counters of a process and of its network namespace.
func usageOf(p *lab.Process) (u usage, err error) {
	if u.cpu, err = p.CPU(); err != nil {
		return u, err
	}
	dir := fmt.Sprintf("/proc/%d/", p.Pid())
	io, err := table(dir+"io", ":")
	if err != nil {
		return u, err
	}
	u.calls = io["syscr"] + io["syscw"]
	u.moved = io["rchar"] + io["wchar"]
	snmp, err := netTable(dir + "net/snmp")
	if err != nil {
		return u, err
	}
	snmp6, err := table(dir+"net/snmp6", " ")
	if err != nil {
		return u, err
	}
	u.calls += snmp["Udp:OutDatagrams"] + snmp["Udp:InDatagrams"] + snmp6["Udp6OutDatagrams"] + snmp6["Udp6InDatagrams"]
	u.octets, err = linkOctets(dir+"net/dev", "eth0")
	return u, err
}

// linkOctets returns the bytes that an interface has received and sent, 0 if it
// does not exist.
func linkOctets(path, dev string) (uint64, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return 0, err
	}
	for line := range strings.Lines(string(text)) {
		name, values, ok := strings.Cut(line, ":")
		fields := strings.Fields(values)
		if !ok || strings.TrimSpace(name) != dev || len(fields) < 9 {
			continue
		}
		var in, out uint64
		_, err := fmt.Sscan(fields[0]+" "+fields[8], &in, &out)
		return in + out, err
	}
	return 0, nil
}

// table reads a file whose lines consist of a name, a separator and a number.
func table(path, separator string) (map[string]uint64, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	out := make(map[string]uint64)
	for line := range strings.Lines(string(text)) {
		name, value, _ := strings.Cut(line, separator)
		var n uint64
		if _, err := fmt.Sscan(value, &n); err == nil {
			out[name] = n
		}
	}
	return out, nil
}

// netTable reads a file with pairs of lines: "Udp: names" and "Udp: numbers".
func netTable(path string) (map[string]uint64, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	out := make(map[string]uint64)
	lines := strings.Split(string(text), "\n")
	for i := 0; i+1 < len(lines); i += 2 {
		names, values := strings.Fields(lines[i]), strings.Fields(lines[i+1])
		for k := 1; k < min(len(names), len(values)); k++ {
			var n uint64
			if _, err := fmt.Sscan(values[k], &n); err == nil {
				out[names[0]+names[k]] = n
			}
		}
	}
	return out, nil
}
