package spec

import (
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/internal/model"
)

// LocalVolume returns a mount that has the content of a volume with the options of
// Docker's driver "local". Without options it is a MountVolume: a directory of the node.
// With type=none and o=bind it is a MountBind, and with type=tmpfs a MountTmpfs. Other file
// systems are refused, because only root may mount them.
func LocalVolume(options map[string]string) (m model.TaskMount, err error) {
	for _, name := range slices.Sorted(maps.Keys(options)) {
		if name != "type" && name != "device" && name != "o" {
			return m, fmt.Errorf("volume option %s=%s is not supported: use type, device and o", name, options[name])
		}
	}
	kind, device, list := options["type"], options["device"], strings.Split(options["o"], ",")
	switch {
	case kind == "" && device == "" && options["o"] == "":
		m.Type = model.MountVolume
		return m, nil
	case slices.Contains(list, "bind"), slices.Contains(list, "rbind"):
		m.Type, m.Source = model.MountBind, device
		if !isPath(device) {
			return m, fmt.Errorf("volume option device=%s: want the absolute path of a directory that the node has", device)
		}
		return m, setBind(&m, list)
	case kind == "tmpfs":
		m.Type = model.MountTmpfs
		return m, m.SetTmpfs(options["o"])
	case kind == "" || kind == "none":
		return m, fmt.Errorf("volume options type=%s,o=%s are not supported: use type=none,o=bind,device=DIR, or type=tmpfs", kind, options["o"])
	}
	return m, fmt.Errorf("volume option type=%s is not supported: only root may mount it. Mount it on each node, for example in /etc/fstab, and use that directory: type=none,o=bind,device=DIR", kind)
}

// setBind reads the mount options of a volume that is a directory of the machine.
func setBind(m *model.TaskMount, options []string) error {
	for _, o := range options {
		switch o {
		case "", "bind", "rbind", "rw", "defaults", "private", "rprivate":
		case "ro":
			m.ReadOnly = true
		default:
			return fmt.Errorf("volume option o=%s is not supported with bind: leave it out", o)
		}
	}
	return nil
}

// isPath accepts absolute paths, and templates, which only the task's node can expand.
func isPath(s string) bool { return path.IsAbs(s) || strings.Contains(s, "{{") }
