package containers

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/docker/go-units"
	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/network"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/dockerfields"
	"github.com/ovnd/ovnd/internal/policy"
	"github.com/ovnd/ovnd/node/internal/workload"
)

func invalidOption(format string, args ...any) error {
	return cerrdefs.ErrInvalidArgument.WithMessage(fmt.Sprintf(format, args...))
}

// checkOptions returns an error for options of a new container that ovnd does not
// support, and a warning for each that has no effect here. It excuses the labels of the image, which the user may
// be unable to change.
func (s *Store) checkOptions(rec *record, imageLabels map[string]string) (warnings []string, err error) {
	request := container.CreateRequest{Config: rec.Config, HostConfig: rec.HostConfig}
	warnings, err = dockerfields.Container.Check(&request, s.cfg.Cgroup.Controllers())
	if err != nil {
		return nil, invalidOption("%v", err)
	}
	if keys := slices.Sorted(maps.Keys(policy.Labels(rec.Config.Labels))); len(keys) > 0 {
		return nil, invalidOption("label %q protects nothing on a container, because only services have rules: remove it, or run the container as a service with this label", keys[0])
	}
	if _, err := label.Users.Parse(rec.Config.Labels); err != nil {
		return nil, invalidOption("%v", err)
	}
	if err := checkEgress(rec); err != nil {
		return nil, err
	}
	if err := label.CheckKeys(label.OnContainer, rec.Config.Labels, imageLabels); err != nil {
		return nil, invalidOption("%v", err)
	}
	for _, settings := range rec.Networks {
		more, err := dockerfields.Container.Check(settings, nil)
		if err != nil {
			return nil, invalidOption("%v", err)
		}
		warnings = slices.Concat(warnings, more, warnDriverOptions(settings))
		if _, err := interfaceName(settings); err != nil {
			return nil, err
		}
	}
	hc := rec.HostConfig
	for _, check := range []func(*container.HostConfig) error{checkModes, checkResources, checkLogOptions} {
		if err := check(hc); err != nil {
			return nil, err
		}
	}
	if err := s.checkReferences(hc); err != nil {
		return nil, err
	}
	task := &model.Task{}
	more, err := setSecurity(task, hc)
	if err != nil {
		return nil, err
	}
	if _, err := workload.Confinement(task); err != nil {
		return nil, invalidOption("%v", err)
	}
	_, score := workload.OOMScore(hc.OomScoreAdj)
	return slices.Concat(warnings, more, score, warnLogOptions(hc), warnUlimits(hc)), nil
}

// warnUlimits returns a warning for each limit that the container gets only in part.
func warnUlimits(hc *container.HostConfig) (warnings []string) {
	for _, u := range hc.Ulimits {
		var own unix.Rlimit
		if wanted, err := u.GetRlimit(); err == nil && unix.Getrlimit(wanted.Type, &own) == nil && wanted.Hard > own.Max {
			warnings = append(warnings, fmt.Sprintf("--ulimit %s: the container gets at most %d, because the node's own hard limit is lower: start the node with a higher limit", u, own.Max))
		}
	}
	return warnings
}

// checkEgress refuses a list of allowed hosts that is invalid, or cannot hold.
func checkEgress(rec *record) error {
	if err := cmp.Or(policy.CheckKeys(rec.Config.Labels), policy.CheckEgress(rec.Config.Labels)); err != nil {
		return invalidOption("%v", err)
	}
	mode := rec.HostConfig.NetworkMode
	sharesNetwork := mode.IsHost() || mode.IsContainer()
	if sharesNetwork && policy.EgressOf(rec.Config.Labels).Limited {
		return invalidOption("label %s cannot be combined with --network %s, because the container has no network of its own: remove one of them", label.Egress, mode)
	}
	return nil
}

// checkModes refuses modes of namespaces that Docker refuses.
func checkModes(hc *container.HostConfig) error {
	switch {
	case !hc.PidMode.Valid():
		return invalidOption("invalid PID mode: %s", hc.PidMode)
	case !hc.UTSMode.Valid():
		return invalidOption("invalid UTS mode: %s", hc.UTSMode)
	case !hc.UsernsMode.Valid():
		return invalidOption("invalid user namespace mode: %s", hc.UsernsMode)
	case !hc.CgroupnsMode.Valid():
		return invalidOption("invalid cgroup namespace mode: %s", hc.CgroupnsMode)
	}
	return checkIPC(hc.IpcMode)
}

// checkReferences returns an error if a container that an option names does not exist. It
// is not of class not found: the docker CLI would pull the image.
func (s *Store) checkReferences(hc *container.HostConfig) error {
	for _, l := range hc.Links {
		if name, _ := model.SplitLink(l); s.named(name) == nil && hc.NetworkMode == network.NetworkBridge { // on other networks it may come later
			return invalidOption("could not get container for %s: No such container: %s", name, name)
		}
	}
	if hc.PidMode.IsContainer() && s.named(hc.PidMode.Container()) == nil {
		return invalidOption("No such container: %s", hc.PidMode.Container())
	}
	return nil
}

// setSecurity sets the capabilities of a task, and what --security-opt means for it. It skips
// options that return an error: containers of earlier versions may have them.
func setSecurity(task *model.Task, hc *container.HostConfig) (warnings []string, err error) {
	task.CapAdd, task.CapDrop, task.Unconfined = hc.CapAdd, hc.CapDrop, hc.Privileged
	if hc.Privileged {
		task.CapAdd, task.CapDrop = []string{"ALL"}, nil // all that its user namespace has
	}
	for _, option := range hc.SecurityOpt {
		warning, problem := setSecurityOption(task, option)
		if warning != "" {
			warnings = append(warnings, warning)
		}
		err = cmp.Or(err, problem)
	}
	return warnings, err
}

// setSecurityOption reads one option. Docker accepts "=" and ":" between name and value.
func setSecurityOption(task *model.Task, option string) (warning string, err error) {
	name, value, ok := option, "", false
	if i := strings.IndexAny(option, "=:"); i >= 0 {
		name, value, ok = option[:i], option[i+1:], true
	}
	namesProfile := value == "unconfined" || value == "builtin"
	switch {
	case name == "no-new-privileges":
		on, err := strconv.ParseBool(cmp.Or(value, strconv.FormatBool(!ok)))
		if err != nil {
			return "", invalidOption("invalid --security-opt: %q", option)
		}
		task.NoNewPrivileges = on
	case name == "seccomp" && namesProfile:
		task.Unconfined, task.Seccomp = value == "unconfined", ""
	case name == "seccomp" && ok:
		task.Seccomp = value
	case option == "disable", name == "label" && value == "disable", name == "apparmor" && value == "unconfined":
		// Containers have no label of SELinux and no profile of AppArmor.
	case name == "label" && ok:
		return "", invalidOption("--security-opt %s is not supported: containers have no SELinux label of their own; leave it out, or use a seccomp profile", option)
	case name == "apparmor" && ok:
		return "", invalidOption("--security-opt %s is not supported: only root may apply a profile of AppArmor; use apparmor=unconfined, or a seccomp profile", option)
	case name == "writable-cgroups":
		return fmt.Sprintf("A container may write to its cgroup only if you mount /sys/fs/cgroup: --security-opt %s has no effect.", option), nil
	default:
		return "", invalidOption("invalid --security-opt: %q", option)
	}
	return "", nil
}

// logOptions are the options of Docker's json-file driver that have an effect here, or
// none that anybody sees.
var logOptions = []string{"max-size", "max-file", "compress", "mode", "max-buffer-size"}

func checkLogOptions(hc *container.HostConfig) error {
	l := hc.LogConfig
	if l.Type != "" && !slices.Contains(logDrivers, l.Type) {
		return invalidOption("logger: no log driver named '%s' is registered", l.Type)
	}
	for name, value := range l.Config {
		var err error
		switch name {
		case "max-size":
			_, err = units.RAMInBytes(value)
		case "max-file":
			_, err = strconv.ParseUint(value, 10, 31)
		}
		if err != nil {
			return invalidOption("--log-opt %s=%s: want a positive number; max-size is in bytes, and may end in k, m or g", name, value)
		}
	}
	return nil
}

// warnLogOptions returns a warning for each option of the log that has no effect.
func warnLogOptions(hc *container.HostConfig) (warnings []string) {
	for _, name := range slices.Sorted(maps.Keys(hc.LogConfig.Config)) {
		if !slices.Contains(logOptions, name) {
			warnings = append(warnings, fmt.Sprintf("Logs have only the options max-size and max-file: --log-opt %s has no effect.", name))
		}
	}
	return warnings
}

// optionDeviceName is the driver option for the name of a container's interface.
const optionDeviceName = "com.docker.network.endpoint.ifname"

// interfaceName returns the name that a container's interface on a network shall have, or "".
func interfaceName(settings *network.EndpointSettings) (string, error) {
	name, set := settings.DriverOpts[optionDeviceName]
	valid := name != "" && len(name) < unix.IFNAMSIZ && !strings.ContainsAny(name, "/: \t") && name != "lo"
	if set && !valid {
		return "", invalidOption("%s=%s: want a name of at most 15 characters", optionDeviceName, name)
	}
	return name, nil
}

// warnDriverOptions returns a warning for each option of Docker's network drivers that has no effect.
func warnDriverOptions(settings *network.EndpointSettings) (warnings []string) {
	for _, option := range slices.Sorted(maps.Keys(settings.DriverOpts)) {
		if option != optionDeviceName && strings.HasPrefix(option, "com.docker.network.") {
			warnings = append(warnings, fmt.Sprintf("Network option %s has no effect.", option))
		}
	}
	return warnings
}
