package e2e

import (
	"archive/tar"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"github.com/ovnd/ovnd/internal/lab"
)

// buildBase returns the archive of an image with BusyBox, setcap, a gosu, and the user app.
func buildBase(tb testing.TB, ref string) string {
	tb.Helper()
	busybox := lab.Program(tb, "busybox")
	applets, err := exec.Command(busybox, "--list").Output()
	if err != nil {
		tb.Fatal(err)
	}
	l, nothing := newLayer(tb), strings.NewReader("")
	for _, dir := range []string{"bin", "etc", "home", "home/app", "run", "srv", "var"} {
		l.add(&tar.Header{Typeflag: tar.TypeDir, Name: dir, Mode: 0o755}, nothing)
	}
	l.add(&tar.Header{Typeflag: tar.TypeDir, Name: "tmp", Mode: 0o1777}, nothing)
	l.add(&tar.Header{Typeflag: tar.TypeSymlink, Name: "var/run", Linkname: "/run"}, nothing)
	l.add(&tar.Header{Typeflag: tar.TypeDir, Name: "owned", Mode: 0o700, Uid: 1000, Gid: 2000}, nothing)
	l.add(&tar.Header{Name: "owned/as-app", Mode: 0o4755, Uid: 1000, Gid: 1000}, nothing)
	l.copy("bin/busybox", busybox)
	l.copy("bin/setcap", lab.Program(tb, "setcap"))
	l.programs(busybox, lab.Program(tb, "setcap")) // for their libraries
	for applet := range strings.FieldsSeq(string(applets)) {
		if applet != "busybox" {
			l.add(&tar.Header{Typeflag: tar.TypeSymlink, Name: "bin/" + applet, Linkname: "busybox"}, nothing)
		}
	}
	l.text("usr/bin/gosu", "the image's", 0o755)
	l.text("etc/passwd", "root:x:0:0:root:/root:/bin/sh\napp:x:1000:1000:app:/home/app:/bin/sh\n", 0o644)
	l.text("etc/group", "root:x:0:\napp:x:1000:\nmedia:x:2000:app\n", 0o644)
	archive := filepath.Join(tb.TempDir(), "base.tar")
	l.save(archive, runtime.GOARCH, map[string]v1.Config{ref: {}})
	return archive
}

// tarOf returns an archive. Each regular file has the content "1".
func tarOf(entries ...tar.Header) string {
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	for _, h := range entries {
		content := ""
		if h.Typeflag == tar.TypeReg {
			content = "1"
		}
		h.Size = int64(len(content))
		w.WriteHeader(&h)
		io.WriteString(w, content)
	}
	w.Close()
	return b.String()
}

func ownedArchive() string {
	return tarOf(
		tar.Header{Typeflag: tar.TypeDir, Name: "dir", Mode: 0o750, Uid: 1000, Gid: 2000},
		tar.Header{Typeflag: tar.TypeReg, Name: "dir/file", Mode: 0o4750, Uid: 1000, Gid: 2000},
		tar.Header{Typeflag: tar.TypeSymlink, Name: "dir/link", Linkname: "file", Uid: 5, Gid: 6},
	)
}

// writeContext writes files to a directory. A content that begins with "-> " is the target of a symbolic link.
func writeContext(tb testing.TB, dir string, files map[string]string) {
	tb.Helper()
	for name, content := range files {
		at := filepath.Join(dir, name)
		err := errors.Join(os.MkdirAll(filepath.Dir(at), 0o755), os.Chmod(filepath.Dir(at), 0o755))
		if target, isLink := strings.CutPrefix(content, "-> "); isLink {
			err = errors.Join(err, os.Symlink(target, at))
		} else {
			err = errors.Join(err, os.WriteFile(at, []byte(content), 0o644), os.Chmod(at, 0o644))
		}
		if err != nil {
			tb.Fatal(err)
		}
	}
}

// describeEntry returns the name of an entry, and its mode, owner and short content.
func describeEntry(h *tar.Header, content io.Reader) (name, text string) {
	name, text = strings.TrimPrefix(path.Clean("/"+h.Name), "/"), fmt.Sprintf("%o %d:%d", h.Mode&0o7777, h.Uid, h.Gid)
	switch h.Typeflag {
	case tar.TypeDir:
		return name + "/", text
	case tar.TypeSymlink:
		return name, fmt.Sprintf("-> %s %d:%d", h.Linkname, h.Uid, h.Gid)
	case tar.TypeFifo:
		return name, "pipe " + text
	}
	start, _ := io.ReadAll(io.LimitReader(content, 100))
	text = strings.Join(append([]string{text}, strings.Fields(string(start))...), " ")
	if h.PAXRecords["SCHILY.xattr.security.capability"] != "" {
		text += " with capabilities"
	}
	return name, text
}

// applyLayer adds the entries of a layer to the descriptions of files, and applies its whiteouts.
func applyLayer(tb testing.TB, files map[string]string, layer io.Reader) {
	tb.Helper()
	added := make(map[string]string)
	for in := tar.NewReader(layer); ; {
		h, err := in.Next()
		if errors.Is(err, io.EOF) {
			maps.Copy(files, added)
			return
		}
		if err != nil {
			tb.Fatal(err)
		}
		name, text := describeEntry(h, in)
		dir, base := path.Split(name)
		gone, isWhiteout := strings.CutPrefix(base, ".wh.")
		switch {
		case base == ".wh..wh..opq":
			maps.DeleteFunc(files, func(name, _ string) bool { return strings.HasPrefix(name, dir) })
		case isWhiteout:
			maps.DeleteFunc(files, func(name, _ string) bool { return name == dir+gone || strings.HasPrefix(name, dir+gone+"/") })
		default:
			added[name] = text
		}
	}
}

// imageListing returns a line for each file in which a saved image differs from its first layer, and one for its configuration.
func imageListing(tb testing.TB, archive string) string {
	tb.Helper()
	img, err := tarball.ImageFromPath(archive, nil)
	if err != nil {
		tb.Fatal(err)
	}
	layers, layersErr := img.Layers()
	config, configErr := img.ConfigFile()
	if err := errors.Join(layersErr, configErr); err != nil {
		tb.Fatal(err)
	}
	var base map[string]string
	files := make(map[string]string)
	for i, l := range layers {
		content, err := l.Uncompressed()
		if err != nil {
			tb.Fatal(err)
		}
		applyLayer(tb, files, content)
		content.Close()
		if i == 0 {
			base = maps.Clone(files)
		}
	}
	var lines []string
	for name, text := range files {
		if implied := base[name] == "" && text == "755 0:0" && hasPrefixKey(base, name); text != base[name] && !implied {
			lines = append(lines, name+" "+text)
		}
	}
	for name := range base {
		if files[name] == "" {
			lines = append(lines, name+" is missing")
		}
	}
	slices.Sort(lines)
	c := config.Config
	c.Env = slices.DeleteFunc(c.Env, func(kv string) bool { return strings.HasPrefix(kv, "PATH=") })
	c.WorkingDir, c.ArgsEscaped = strings.TrimSuffix(c.WorkingDir, "/"), false // versions of BuildKit differ in these
	c.AttachStdout, c.AttachStderr = false, false                              // of a committed container
	if text, _ := json.Marshal(c); string(text) != "{}" {
		lines = append(lines, "config "+string(text))
	}
	return strings.Join(lines, "\n")
}

func hasPrefixKey(m map[string]string, prefix string) bool {
	return slices.ContainsFunc(slices.Collect(maps.Keys(m)), func(key string) bool { return strings.HasPrefix(key, prefix) })
}
