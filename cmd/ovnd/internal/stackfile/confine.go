package stackfile

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"
	"github.com/moby/moby/api/types/swarm"
)

// A key that confines a service is applied or refused, never dropped. This file has those for which a spec has no
// field, or only for some values.

// useCompose is the remedy for a key that only containers have.
const useCompose = `remove it, or run the file with "ovnd compose"`

// tasksUmask is the umask of tasks from images.
const tasksUmask = 0o022

// checkConfinement refuses the values of checked keys (keys.go) without which a service would be more open.
func checkConfinement(s *types.ServiceConfig) error {
	isProgram, blkio := IsProgram(s.Image), valueOf(s.BlkioConfig)
	limitsIO := len(blkio.DeviceReadBps)+len(blkio.DeviceReadIOps)+len(blkio.DeviceWriteBps)+len(blkio.DeviceWriteIOps) > 0
	var errs []error
	for _, r := range []struct {
		confines    bool
		key, remedy string
	}{
		{limitsIO, "blkio_config", "nodes cannot limit block I/O: remove its rates"},
		{s.Cgroup == "private" && isProgram, "cgroup: private", onlyForImages + ": remove it"},
		{s.CgroupParent != "", "cgroup_parent", "tasks have cgroups below their node's: use deploy.resources.limits"},
		{s.CPUSet != "", "cpuset", "a service cannot choose its CPUs: use cpus"},
		{s.Ipc == "none", "ipc: none", "each task has /dev/shm: " + useCompose},
		{s.Ipc != "" && s.Ipc != "host" && s.Ipc != "none" && isProgram, "ipc: " + s.Ipc, onlyForImages + ": remove it"},
		{s.Pid != "" && s.Pid != "host" && isProgram, "pid: " + s.Pid, onlyForImages + ": remove it"},
		{slices.ContainsFunc(s.PostStart, isPrivileged), "post_start with privileged", "a swarm runs no hooks, and this one may restrict the service: " + useCompose},
		{!slices.Contains([]string{"", "runc", "io.containerd.runc.v2", "ovnd"}, s.Runtime), "runtime: " + s.Runtime, "nodes have only their own runtime: remove it"},
		{len(s.StorageOpt) > 0, "storage_opt", "nodes cannot limit a task's disk space: remove it, or use read_only with a tmpfs"},
		{s.Umask != nil && (*s.Umask&^tasksUmask != 0 || isProgram), "umask", "a service cannot choose it: call umask in its command"},
		{s.UserNSMode != "" && s.UserNSMode != "host", "userns_mode: " + s.UserNSMode, "a service cannot choose its user namespace: remove it"},
		{len(s.VolumesFrom) > 0, "volumes_from", `define a volume under "volumes:", and mount it in both services`},
		{slices.ContainsFunc(s.Volumes, hidesSubmounts), "bind.recursive: disabled", "only root may hide the mounts in a directory: remove it"},
		{slices.ContainsFunc(s.Volumes, isOfImage), "a mount of an image", "use a volume, into which a service of that image copies the files"},
	} {
		if r.confines {
			errs = append(errs, unsupported(r.key, r.remedy))
		}
	}
	return errors.Join(errs...)
}

func unsupported(what, remedy string) error {
	return fmt.Errorf("%s is not supported: %s", what, remedy)
}

func isPrivileged(hook types.ServiceHook) bool        { return hook.Privileged }
func hidesSubmounts(v types.ServiceVolumeConfig) bool { return valueOf(v.Bind).Recursive == "disabled" }
func isOfImage(v types.ServiceVolumeConfig) bool      { return v.Image != nil }

// setPrivileges converts credential_spec and security_opt.
func (c *converter) setPrivileges(spec *swarm.ContainerSpec, s *types.ServiceConfig) error {
	spec.Privileges = &swarm.Privileges{}
	if given := s.CredentialSpec; given != nil {
		spec.Privileges.CredentialSpec = &swarm.CredentialSpec{Config: given.Config, File: given.File, Registry: given.Registry}
	}
	errs := make([]error, 0, len(s.SecurityOpt))
	for _, option := range s.SecurityOpt {
		errs = append(errs, at("security_opt "+option, c.setSecurityOption(spec.Privileges, s, option)))
	}
	return errors.Join(errs...)
}

// setSecurityOption applies one entry of security_opt. Docker accepts "=" and ":" between name and value.
func (c *converter) setSecurityOption(p *swarm.Privileges, s *types.ServiceConfig, option string) (err error) {
	name, value := option, "true"
	if i := strings.IndexAny(option, "=:"); i >= 0 {
		name, value = option[:i], option[i+1:]
	}
	onlyWidens := value == "unconfined" || name == "label" && value == "disable" || name == "writable-cgroups"
	switch {
	case name == "no-new-privileges":
		if p.NoNewPrivileges, err = strconv.ParseBool(value); err != nil {
			return errors.New("want true or false")
		}
	case name == "seccomp" && onlyWidens && c.isCompose && !IsProgram(s.Image):
		p.Seccomp = &swarm.SeccompOpts{Mode: swarm.SeccompModeUnconfined}
	case onlyWidens:
		c.ignore(s.Name, "security_opt "+option, "tasks keep their default restrictions")
	case name != "seccomp":
		return errors.New("only no-new-privileges and seccomp are supported, because only root may apply AppArmor and SELinux: remove it")
	case IsProgram(s.Image):
		return errors.New(onlyForImages + ": remove it")
	case value != "builtin":
		p.Seccomp = &swarm.SeccompOpts{Mode: swarm.SeccompModeCustom}
		p.Seccomp.Profile, err = c.readProfile(value)
	}
	return err
}

// readProfile returns a seccomp profile without its blanks, because each task's spec has a copy.
func (c *converter) readProfile(path string) ([]byte, error) {
	data, err := c.quotas.readFile(c.abs(path))
	if err != nil {
		return nil, err
	}
	var profile bytes.Buffer
	if err := json.Compact(&profile, bytes.TrimPrefix(data, []byte("\ufeff"))); err != nil {
		return nil, fmt.Errorf("want a profile in Docker's JSON format: %w", err)
	}
	return profile.Bytes(), nil
}
