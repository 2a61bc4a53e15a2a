package containers

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/container"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/dockerfields"
)

func limitsOf(r *container.Resources) model.ResourceLimits {
	l := model.ResourceLimits{NanoCPUs: r.NanoCPUs, Memory: r.Memory, Swap: r.MemorySwap, Reserved: r.MemoryReservation, Shares: r.CPUShares}
	if r.CPUQuota > 0 && l.NanoCPUs == 0 {
		l.NanoCPUs = r.CPUQuota * 1e9 / cmp.Or(r.CPUPeriod, 100_000)
	}
	if r.PidsLimit != nil && *r.PidsLimit > 0 {
		l.PIDs = *r.PidsLimit
	}
	return l
}

// updateResources copies the limits that are set in by to r, and reports whether there
// are any.
func updateResources(r, by *container.Resources) (changed bool) {
	set := func(to *int64, v int64) {
		if v != 0 {
			*to = v
			changed = true
		}
	}
	set(&r.CPUShares, by.CPUShares)
	set(&r.Memory, by.Memory)
	set(&r.NanoCPUs, by.NanoCPUs)
	set(&r.CPUPeriod, by.CPUPeriod)
	set(&r.CPUQuota, by.CPUQuota)
	set(&r.CPURealtimePeriod, by.CPURealtimePeriod)
	set(&r.CPURealtimeRuntime, by.CPURealtimeRuntime)
	set(&r.MemoryReservation, by.MemoryReservation)
	set(&r.MemorySwap, by.MemorySwap)
	if by.CpusetCpus != "" {
		r.CpusetCpus, changed = by.CpusetCpus, true
	}
	r.CpusetMems, r.BlkioWeight = cmp.Or(by.CpusetMems, r.CpusetMems), cmp.Or(by.BlkioWeight, r.BlkioWeight)
	if by.PidsLimit != nil {
		r.PidsLimit = by.PidsLimit
		changed = true
	}
	return changed
}

// minMemory is Docker's smallest limit of memory.
const minMemory = 6 << 20

// checkResources refuses limits that Docker refuses, in its words.
func checkResources(hc *container.HostConfig) error {
	r := &hc.Resources
	validPeriod := r.CPUPeriod >= 1000 && r.CPUPeriod <= 1000000
	switch {
	case r.Memory != 0 && r.Memory < minMemory:
		return invalidOption("Minimum memory limit allowed is 6MB")
	case r.Memory > 0 && r.MemorySwap > 0 && r.MemorySwap < r.Memory:
		return invalidOption("Minimum memoryswap limit should be larger than memory limit, see usage")
	case r.Memory == 0 && r.MemorySwap > 0:
		return invalidOption("You should always set the Memory limit when using Memoryswap limit, see usage")
	case r.MemoryReservation > 0 && r.MemoryReservation < minMemory:
		return invalidOption("Minimum memory reservation allowed is 6MB")
	case r.Memory > 0 && r.Memory < r.MemoryReservation:
		return invalidOption("Minimum memory limit can not be less than memory reservation limit, see usage")
	case r.NanoCPUs > 0 && r.CPUPeriod > 0:
		return invalidOption("Conflicting options: Nano CPUs and CPU Period cannot both be set")
	case r.NanoCPUs > 0 && r.CPUQuota > 0:
		return invalidOption("Conflicting options: Nano CPUs and CPU Quota cannot both be set")
	case r.CPUPeriod != 0 && !validPeriod:
		return invalidOption("CPU cfs period can not be less than 1ms (i.e. 1000) or larger than 1s (i.e. 1000000)")
	case r.CPUQuota > 0 && r.CPUQuota < 1000:
		return invalidOption("CPU cfs quota can not be less than 1ms (i.e. 1000)")
	}
	_, err := cpuList(r.CpusetCpus)
	return err
}

// cpuList reads the CPUs of --cpuset-cpus, such as "0-2,5". The node must be allowed
// to use them.
func cpuList(text string) (list []int, err error) {
	if text == "" {
		return nil, nil
	}
	var own unix.CPUSet
	if err := unix.SchedGetaffinity(0, &own); err != nil {
		return nil, fmt.Errorf("processors of this node: %w", err)
	}
	for part := range strings.SplitSeq(text, ",") {
		from, to, isRange := strings.Cut(part, "-")
		if !isRange {
			to = from
		}
		first, err := strconv.ParseUint(from, 10, 10)
		last, wrong := strconv.ParseUint(to, 10, 10)
		if err != nil || wrong != nil || last < first {
			return nil, invalidOption("Invalid value %s for cpuset cpus", text)
		}
		for cpu := int(first); cpu <= int(last); cpu++ {
			if !own.IsSet(cpu) {
				return nil, invalidOption("Requested CPUs are not available - requested %s, but this node has no processor %d", text, cpu)
			}
			list = append(list, cpu)
		}
	}
	return list, nil
}

// UpdateContainer implements apiserver.StoredContainers. New limits apply from the container's next
// start, unless its task has a cgroup.
func (s *Store) UpdateContainer(id string, req container.UpdateConfig) ([]string, error) {
	c, err := s.find(id)
	if err != nil {
		return nil, err
	}
	warnings, err := dockerfields.Container.Check(&container.HostConfig{Resources: req.Resources}, s.cfg.Cgroup.Controllers())
	if err != nil {
		return nil, cerrdefs.ErrInvalidArgument.WithMessage(err.Error())
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	hc := *c.rec.HostConfig
	if req.RestartPolicy.Name != "" {
		if hc.AutoRemove && !req.RestartPolicy.IsNone() {
			return nil, cerrdefs.ErrInvalidArgument.WithMessage("Restart policy cannot be updated because AutoRemove is enabled for the container")
		}
		hc.RestartPolicy = req.RestartPolicy
	}
	changed := updateResources(&hc.Resources, &req.Resources)
	if err := checkResources(&hc); err != nil {
		return nil, err
	}
	c.rec.HostConfig = &hc
	unsaved := c.commitLocked()
	if !changed || c.task == nil {
		return warnings, unsaved
	}
	applied, err := c.task.SetLimits(limitsOf(&hc.Resources))
	err = cmp.Or(err, unsaved)
	if !applied || req.CpusetCpus != "" {
		warnings = append(warnings, "The new limits apply from the container's next start.")
	}
	return warnings, err
}
