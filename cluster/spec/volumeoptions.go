package spec

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/docker/go-units"
)

// LocalVolume returns a mount that has the content of a volume with the options of
// Docker's driver "local". Without options it is a MountVolume: a folder of the node.
// With type=none and o=bind it is a MountBind, and with type=tmpfs a MountTmpfs. Other file
// systems are refused, because only root may mount them.
func LocalVolume(options map[string]string) (m TaskMount, err error) {
	for _, name := range slices.Sorted(maps.Keys(options)) {
		if name != "type" && name != "device" && name != "o" {
			return m, fmt.Errorf("volume option %s=%s is not supported: use type, device and o", name, options[name])
		}
	}
	kind, device, list := options["type"], options["device"], strings.Split(options["o"], ",")
	switch {
	case kind == "" && device == "" && options["o"] == "":
		m.Type = MountVolume
		return m, nil
	case slices.Contains(list, "bind"), slices.Contains(list, "rbind"):
		m.Type, m.Source = MountBind, device
		if !isPath(device) {
			return m, fmt.Errorf("volume option device=%s: want the absolute path of a folder that the node has", device)
		}
		return m, m.setBind(list)
	case kind == "tmpfs":
		m.Type = MountTmpfs
		return m, m.SetTmpfs(options["o"])
	case kind == "" || kind == "none":
		return m, fmt.Errorf("volume options type=%s,o=%s are not supported: use type=none,o=bind,device=FOLDER, or type=tmpfs", kind, options["o"])
	}
	return m, fmt.Errorf("volume option type=%s is not supported: only root may mount it. Mount it on each node, for example in /etc/fstab, and use that folder: type=none,o=bind,device=FOLDER", kind)
}

// setBind reads the mount options of a volume that is a folder of the machine.
func (m *TaskMount) setBind(options []string) error {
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

// SetTmpfs reads the options of a tmpfs, such as "size=64m,mode=1777".
func (m *TaskMount) SetTmpfs(options string) error {
	for option := range strings.SplitSeq(options, ",") {
		name, value, _ := strings.Cut(option, "=")
		var err error
		switch name {
		case "", "defaults", "rw", "noexec", "nosuid", "nodev", "async", "sync",
			"noatime", "relatime", "strictatime", "nodiratime": // a tmpfs is like that, or programs do not notice
		case "exec":
			m.Exec = true
		case "ro":
			m.ReadOnly = true
		case "size":
			m.Size, err = tmpfsSize(value)
		case "mode":
			var mode uint64
			mode, err = strconv.ParseUint(value, 8, 12)
			m.Mode = fs.FileMode(mode)
		case "uid", "gid", "nr_inodes", "nr_blocks":
			_, err = strconv.ParseUint(value, 10, 31)
			m.Tmpfs = strings.TrimPrefix(m.Tmpfs+","+option, ",")
		default:
			return fmt.Errorf("invalid tmpfs option [%q]: use size, mode, uid, gid, exec and ro", option)
		}
		if err != nil {
			return fmt.Errorf("invalid tmpfs option [%q]: want a number", option)
		}
	}
	return nil
}

func tmpfsSize(value string) (int64, error) {
	size, err := units.RAMInBytes(value)
	if err == nil && size < 0 {
		err = errors.New("negative")
	}
	return size, err
}

// isPath accepts absolute paths, and templates, which only the task's node can expand.
func isPath(s string) bool { return path.IsAbs(s) || strings.Contains(s, "{{") }
