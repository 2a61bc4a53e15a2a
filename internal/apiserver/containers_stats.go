package apiserver

import (
	"context"
	"encoding/json"
	"net/http"
	"runtime"
	"time"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/prometheus/procfs"

	"github.com/ovnd/ovnd/internal/model"
)

// statsInterval is the time between two samples.
const statsInterval = time.Second

// stats sends the container's resource usage from /proc once a second. All values are 0
// for a container that is not running.
func (a *containerAPI) stats(ctx context.Context, w http.ResponseWriter, r *http.Request, vars map[string]string) error {
	if err := httputils.ParseForm(r); err != nil {
		return err
	}
	stream, once := httputils.BoolValueOrDefault(r, "stream", true), httputils.BoolValue(r, "one-shot")
	c, err := a.find(vars["name"])
	if err != nil {
		return err
	}
	ctx, cancel := a.streamContext(ctx)
	defer cancel()
	w.Header().Set("Content-Type", "application/json")
	encode, flush := json.NewEncoder(w).Encode, http.NewResponseController(w).Flush
	before := a.sample(c)
	if !stream && once {
		return encode(before)
	}
	if stream {
		if encode(before) != nil || flush() != nil {
			return nil // the client has disconnected
		}
	}
	tick := time.NewTicker(statsInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
		if c, err = a.find(c.ID); err != nil {
			return nil // the container was removed
		}
		now := a.sample(c)
		now.PreRead, now.PreCPUStats = before.Read, before.CPUStats
		if encode(now) != nil || flush() != nil || !stream {
			return nil
		}
		before = now
	}
}

// sample adds up the resource usage of a container's running processes.
func (a *containerAPI) sample(c model.Container) container.StatsResponse {
	out := container.StatsResponse{ID: c.ID, Name: "/" + c.Name, OSType: runtime.GOOS, Read: time.Now()}
	if !c.Running() {
		out.Read = time.Time{}
		return out
	}
	out.CPUStats.OnlineCPUs = uint32(runtime.NumCPU())
	out.MemoryStats.Limit, out.MemoryStats.Stats = uint64(memTotal()), map[string]uint64{}
	pids, err := a.backend.ContainerProcesses(c.ID)
	if err != nil {
		return out
	}
	fs, err := procfs.NewDefaultFS()
	if err != nil {
		return out
	}
	if machine, err := fs.Stat(); err == nil {
		t := machine.CPUTotal
		out.CPUStats.SystemUsage = uint64((t.User + t.Nice + t.System + t.Idle + t.Iowait + t.IRQ + t.SoftIRQ + t.Steal) * float64(time.Second))
	}
	var read, written uint64
	for _, pid := range pids {
		proc, err := fs.Proc(pid)
		if err != nil {
			continue
		}
		stat, err := proc.Stat()
		if err != nil {
			continue // the process has ended
		}
		user := fromTicks(uint64(stat.UTime) + uint64(max(stat.CUTime, 0)))
		kernel := fromTicks(uint64(stat.STime) + uint64(max(stat.CSTime, 0)))
		out.CPUStats.CPUUsage.UsageInUsermode += uint64(user)
		out.CPUStats.CPUUsage.UsageInKernelmode += uint64(kernel)
		out.CPUStats.CPUUsage.TotalUsage += uint64(user + kernel)
		out.MemoryStats.Usage += uint64(stat.ResidentMemory())
		out.PidsStats.Current += uint64(max(stat.NumThreads, 0))
		if io, err := proc.IO(); err == nil {
			read, written = read+io.ReadBytes, written+io.WriteBytes
		}
		if out.Networks == nil {
			out.Networks = networkStats(proc)
		}
	}
	out.BlkioStats.IoServiceBytesRecursive = []container.BlkioStatEntry{{Op: "read", Value: read}, {Op: "write", Value: written}}
	return out
}

// networkStats returns the counters of the interfaces in a process's network namespace.
func networkStats(proc procfs.Proc) map[string]container.NetworkStats {
	devices, err := proc.NetDev()
	if err != nil {
		return nil
	}
	out := make(map[string]container.NetworkStats)
	for name, d := range devices {
		if name == "lo" {
			continue
		}
		out[name] = container.NetworkStats{
			RxBytes: d.RxBytes, RxPackets: d.RxPackets, RxErrors: d.RxErrors, RxDropped: d.RxDropped,
			TxBytes: d.TxBytes, TxPackets: d.TxPackets, TxErrors: d.TxErrors, TxDropped: d.TxDropped,
		}
	}
	return out
}
