package netplugin

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
)

const (
	docker = "docker"
	podman = "podman"
	cni    = "cni"
)

// Engines returns the valid arguments of Install.
func Engines() []string { return []string{docker, podman, cni} }

// An Installation describes the node that the engines' files refer to.
type Installation struct {
	Program  string   // path of ovnd
	Host     string   // of the node's API, "unix:///path"
	Networks []string // names of the networks that containers may join
	// PodmanUsesCNI is set if Podman's network backend is CNI, as before version 5.
	PodmanUsesCNI bool
}

// A file is a text or a symbolic link to write.
type file struct {
	path, text, link string
	mode             fs.FileMode
}

// Install writes the files that an engine needs, replacing those of an earlier call,
// and returns their paths. It does not overwrite other files, but returns an error.
func (in Installation) Install(engine string) (written []string, err error) {
	files, err := in.files(engine)
	if err != nil {
		return nil, err
	}
	list, err := listPath(engine)
	if err != nil {
		return nil, err
	}
	before, err := readList(list)
	if err != nil {
		return nil, err
	}
	others, err := ofOthers(engine)
	if err != nil {
		return nil, err
	}
	paths := make([]string, 0, len(files))
	for _, f := range files {
		if _, err := os.Lstat(f.path); err == nil && !slices.Contains(before, f.path) && !slices.Contains(others, f.path) {
			return nil, fmt.Errorf("%s exists and was not written by \"ovnd plugin install\": move it away", f.path)
		}
		paths = append(paths, f.path)
	}
	// The list comes first, so that Remove finds the files of an interrupted call.
	if err := writeList(list, slices.Concat(paths, before)); err != nil {
		return nil, err
	}
	if _, err := removeFiles(slices.DeleteFunc(before, func(p string) bool { return slices.Contains(paths, p) || slices.Contains(others, p) })); err != nil {
		return nil, err
	}
	for _, f := range files {
		if err := f.write(); err != nil {
			return written, err
		}
		written = append(written, f.path)
	}
	return written, writeList(list, paths)
}

// Remove removes the files that Install has written, and returns their paths.
func Remove(engine string) ([]string, error) {
	list, err := listPath(engine)
	if err != nil {
		return nil, err
	}
	paths, err := readList(list)
	if err != nil {
		return nil, err
	}
	if len(paths) == 0 {
		return nil, fmt.Errorf("nothing is installed for %s", engine)
	}
	others, err := ofOthers(engine)
	if err != nil {
		return nil, err
	}
	removed, err := removeFiles(slices.DeleteFunc(paths, func(p string) bool { return slices.Contains(others, p) }))
	if err != nil {
		return removed, err
	}
	return removed, os.Remove(list)
}

// ofOthers returns the files of the other engines: Podman 4 and nerdctl share some.
func ofOthers(engine string) (files []string, err error) {
	for _, other := range Engines() {
		if other == engine {
			continue
		}
		path, pathErr := listPath(other)
		list, readErr := readList(path)
		files, err = append(files, list...), errors.Join(err, pathErr, readErr)
	}
	return files, err
}

// Next returns a message about the next step after Install.
func (in Installation) Next(engine string) string {
	network := "my_net"
	if len(in.Networks) > 0 {
		network = in.Networks[0]
	}
	switch {
	case engine == docker:
		return fmt.Sprintf("Next: docker network create -d ovnd --ipam-driver null %s, then docker run --network %s", network, network)
	case engine == podman && !in.PodmanUsesCNI:
		return fmt.Sprintf("Next: podman network create -d ovnd %s, then podman run --network %s", network, network)
	case len(in.Networks) == 0:
		return "The node has no attachable network yet: create one, then run this command again"
	case engine == podman:
		return "Next: podman run --network " + network
	}
	return "Next: nerdctl run --network " + network
}

// files returns the files for an engine.
func (in Installation) files(engine string) ([]file, error) {
	home, err := os.UserHomeDir()
	if err != nil {
		return nil, err
	}
	config, err := os.UserConfigDir()
	if err != nil {
		return nil, err
	}
	if engine == docker {
		dir := filepath.Join(home, ".local/lib/docker/plugins")
		if os.Geteuid() == 0 {
			dir = "/etc/docker/plugins"
		}
		return []file{{path: filepath.Join(dir, "ovnd.spec"), text: in.Host + "\n", mode: 0o644}}, nil
	}
	if os.Geteuid() == 0 {
		return nil, fmt.Errorf("cannot install for %s as root: run this command as the user who runs the containers", engine)
	}
	libexec := filepath.Join(home, ".local/libexec")
	var files []file
	if engine == podman {
		files = []file{
			in.script(filepath.Join(libexec, "netavark/ovnd"), "netavark"),
			{path: filepath.Join(config, "containers/containers.conf.d/ovnd.conf"), text: podmanConf(libexec), mode: 0o644},
		}
	}
	if engine == podman && !in.PodmanUsesCNI {
		return files, nil
	}
	if engine == cni {
		files = systemPlugins(filepath.Join(libexec, "cni"))
	}
	files = append(files, in.script(filepath.Join(libexec, "cni/ovnd-cni"), "cni"))
	for _, network := range in.Networks {
		f, err := networkFile(filepath.Join(config, "cni/net.d"), network)
		if err != nil {
			return nil, err
		}
		files = append(files, f)
	}
	return files, nil
}

// script returns the program that an engine executes.
func (in Installation) script(path, call string) file {
	quote := func(s string) string { return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'" }
	return file{path: path, mode: 0o755, text: fmt.Sprintf("#!/bin/sh\n# Made by \"ovnd plugin install\".\nexec %s --host %s plugin call %s \"$@\"\n",
		quote(in.Program), quote(in.Host), call)}
}

// podmanConf returns a configuration that adds the plugins' directories to Podman's default
// ones, since a setting replaces the defaults (containers.conf(5)).
func podmanConf(libexec string) string {
	list := func(kind string, more ...string) string {
		dirs := append([]string{
			filepath.Join(libexec, kind), "/usr/local/libexec/" + kind, "/usr/libexec/" + kind, "/usr/local/lib/" + kind, "/usr/lib/" + kind,
		}, more...)
		b, _ := json.Marshal(dirs) // cannot fail; the list is valid TOML, too
		return string(b)
	}
	return fmt.Sprintf("# Made by \"ovnd plugin install podman\".\n[network]\ncni_plugin_dirs = %s\nnetavark_plugin_dirs = %s\n",
		list("cni", "/opt/cni/bin"), list("netavark"))
}

// networkFile returns the CNI configuration of one network.
func networkFile(dir, network string) (file, error) {
	b, err := json.MarshalIndent(map[string]any{
		"cniVersion": "0.4.0", "name": network,
		"plugins": []any{map[string]any{
			"type": "ovnd-cni", "network": network, "capabilities": map[string]bool{"aliases": true, "ips": true},
		}},
	}, "", "  ")
	return file{path: filepath.Join(dir, "ovnd-"+network+".conflist"), text: string(b) + "\n", mode: 0o644}, err
}

// systemPlugins returns links to the plugins of the system. Nerdctl uses only the first
// directory that exists.
func systemPlugins(dir string) (links []file) {
	for _, from := range []string{"/usr/local/libexec/cni", "/usr/local/lib/cni", "/usr/libexec/cni", "/usr/lib/cni", "/opt/cni/bin"} {
		entries, _ := os.ReadDir(from) // most do not exist
		for _, e := range entries {
			path := filepath.Join(dir, e.Name())
			if info, err := os.Lstat(path); err == nil && info.Mode()&fs.ModeSymlink == 0 {
				continue // the user has one with this name
			}
			if !e.IsDir() {
				links = append(links, file{path: path, link: filepath.Join(from, e.Name())})
			}
		}
		if len(links) > 0 {
			break
		}
	}
	return links
}

func (f file) write() error {
	if err := atomicfile.MkdirAll(filepath.Dir(f.path), 0o755); err != nil { // as the engines create it
		return err
	}
	if err := os.Remove(f.path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if f.link != "" {
		return cmp.Or(os.Symlink(f.link, f.path), atomicfile.Sync(filepath.Dir(f.path)))
	}
	return atomicfile.WriteMode(f.path, []byte(f.text), f.mode)
}

// listPath returns the path of the list of files that were written for an engine.
func listPath(engine string) (string, error) {
	config, err := os.UserConfigDir()
	return filepath.Join(config, "ovnd/plugins", engine), err
}

func readList(path string) ([]string, error) {
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return strings.FieldsFunc(string(b), func(r rune) bool { return r == '\n' }), err // paths may have spaces
}

func writeList(path string, files []string) error {
	if err := atomicfile.MkdirAll(filepath.Dir(path), 0o755); err != nil { // nothing secret
		return err
	}
	return atomicfile.WriteMode(path, []byte(strings.Join(files, "\n")+"\n"), 0o644) // nothing secret
}

func removeFiles(paths []string) (removed []string, err error) {
	for _, path := range paths {
		switch rmErr := os.Remove(path); {
		case rmErr == nil:
			removed = append(removed, path)
		case !errors.Is(rmErr, fs.ErrNotExist):
			err = errors.Join(err, rmErr)
		}
	}
	return removed, err
}
