package builds

import (
	"archive/tar"
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	buildkit "github.com/moby/buildkit/client"
	"github.com/moby/buildkit/frontend/dockerui"
	"github.com/moby/buildkit/session/upload/uploadprovider"
	"github.com/moby/go-archive/compression"
	"github.com/tonistiigi/fsutil"

	"github.com/ovnd/ovnd/internal/build"
)

const (
	contextName    = dockerui.DefaultLocalNameContext
	dockerfileName = dockerui.DefaultLocalNameDockerfile
)

// A request collects what the node needs for a build.
type request struct {
	buildkit.SolveOpt
	temporary string // a directory; empty: none
}

func (r *request) close() {
	if r.temporary != "" {
		_ = os.RemoveAll(r.temporary) // it has one small file
	}
}

func isRemote(context string) bool {
	return strings.Contains(context, "://") || strings.HasPrefix(context, "git@")
}

// addContexts offers the context, the Dockerfile and the further contexts to the node.
func (r *request) addContexts(o *Options, stdin io.Reader) (err error) {
	var dockerfile io.Reader // nil: it is a file
	if o.Inline != "" {
		dockerfile = strings.NewReader(o.Inline)
	} else if o.File == "-" {
		dockerfile = stdin
	}
	local := o.Context != "-" && !isRemote(o.Context)
	switch {
	case o.Context == "-" && o.File == "-":
		return errors.New("the context and the Dockerfile cannot both come from standard input")
	case o.Context == "-":
		dockerfile, err = r.addStdin(bufio.NewReader(stdin))
	case local:
		err = r.addDir(contextName, o.Context)
	default:
		r.FrontendAttrs[contextName] = o.Context
	}
	switch {
	case err != nil:
	case dockerfile != nil:
		err = r.addDockerfileText(dockerfile)
	case local && o.File == "":
		err = r.addDir(dockerfileName, o.Context)
	case local:
		err = r.addDockerfile(o.File)
	case o.File != "":
		r.FrontendAttrs["filename"] = o.File
	}
	for _, named := range o.Contexts {
		err = errors.Join(err, r.addNamedContext(named))
	}
	return err
}

// addStdin offers an archive as the context. Other input is a Dockerfile without a context, and is returned.
func (r *request) addStdin(in *bufio.Reader) (dockerfile io.Reader, err error) {
	if !isArchive(in) {
		empty, err := r.newDir(contextName)
		return in, errors.Join(err, r.addDir(contextName, empty))
	}
	uploader := uploadprovider.New()
	r.FrontendAttrs[contextName] = uploader.Add(io.NopCloser(in))
	r.Session = append(r.Session, uploader)
	return nil, nil
}

func isArchive(in *bufio.Reader) bool {
	head, _ := in.Peek(in.Size()) // less at the end of the input
	_, err := tar.NewReader(bytes.NewReader(head)).Next()
	return err == nil || compression.Detect(head) != compression.None
}

func (r *request) addDir(name, dir string) error {
	files, err := fsutil.NewFS(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("build context %s does not exist", dir)
	}
	if err != nil {
		return fmt.Errorf("build context %s is not a readable directory", dir)
	}
	r.LocalMounts[name] = build.UserFiles(files, dir)
	return nil
}

// newDir creates a temporary directory.
func (r *request) newDir(name string) (dir string, err error) {
	if r.temporary == "" {
		if r.temporary, err = os.MkdirTemp("", "ovnd-build"); err != nil {
			return "", err
		}
	}
	dir = filepath.Join(r.temporary, name)
	return dir, os.Mkdir(dir, 0o755)
}

func (r *request) addDockerfile(path string) error {
	info, err := os.Stat(path)
	if err != nil || info.IsDir() {
		return fmt.Errorf("--file %s: there is no such file", path)
	}
	if link, _ := os.Lstat(path); !link.Mode().IsRegular() { // a pipe, or a link that may lead out of its directory
		f, err := os.Open(path)
		if err != nil {
			return err
		}
		defer f.Close()
		return r.addDockerfileText(f)
	}
	r.FrontendAttrs["filename"] = filepath.Base(path)
	return r.addDir(dockerfileName, filepath.Dir(path))
}

func (r *request) addDockerfileText(text io.Reader) error {
	dir, err := r.newDir(dockerfileName)
	if err != nil {
		return err
	}
	f, err := os.Create(filepath.Join(dir, dockerui.DefaultDockerfileName))
	if err != nil {
		return err
	}
	_, err = io.Copy(f, io.LimitReader(text, build.MaxDockerfile+1)) // the node refuses a longer one
	r.FrontendAttrs["dockerfilekey"] = dockerfileName
	return errors.Join(err, f.Close(), r.addDir(dockerfileName, dir))
}

func (r *request) addNamedContext(text string) error {
	name, source, ok := strings.Cut(text, "=")
	if !ok || name == "" {
		return fmt.Errorf("--build-context %s: want NAME=PATH", text)
	}
	key := "context:" + strings.TrimSuffix(name, ":latest")
	if isRemote(source) {
		r.FrontendAttrs[key] = source
		return nil
	}
	local := fmt.Sprintf("named-%d", len(r.LocalMounts))
	r.FrontendAttrs[key] = "local:" + local
	return r.addDir(local, source)
}
