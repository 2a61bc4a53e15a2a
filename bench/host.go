package bench

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/prometheus/procfs"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/proc/proctree"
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

// usageOf reads the counters of a process and of its network namespace. The CPU time includes
// that of its children, such as rootlesskit's slirp4netns, but not of theirs, such as the sink.
func usageOf(p *lab.Process) (u usage, err error) {
	if u.cpu, err = p.CPU(); err != nil {
		return u, err
	}
	for _, helper := range proctree.Children(p.Pid()) {
		used, _ := lab.CPUOf(helper) // 0 if it has just ended
		u.cpu += used
	}
	proc, err := procfs.NewProc(p.Pid())
	if err != nil {
		return u, err
	}
	files, ioErr := proc.IO()
	v4, v4Err := proc.Snmp()
	v6, v6Err := proc.Snmp6()
	links, err := proc.NetDev()
	u.calls, u.moved = files.SyscR+files.SyscW, files.RChar+files.WChar
	for _, datagrams := range []*float64{v4.Udp.InDatagrams, v4.Udp.OutDatagrams, v6.Udp6.InDatagrams, v6.Udp6.OutDatagrams} {
		if datagrams != nil { // nil without IPv6
			u.calls += uint64(*datagrams)
		}
	}
	u.octets = links["eth0"].RxBytes + links["eth0"].TxBytes // 0 if it does not exist
	return u, errors.Join(ioErr, v4Err, v6Err, err)
}
