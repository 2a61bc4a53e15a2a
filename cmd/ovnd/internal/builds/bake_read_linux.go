package builds

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/moby/moby/client"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/lifecycle"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/tokenarg"
)

// defaultBakeFiles are the files that buildx reads without --file, in its order.
var defaultBakeFiles = []string{
	"compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml",
	"docker-bake.json", "docker-bake.hcl", "docker-bake.override.json", "docker-bake.override.hcl",
}

// read merges the Compose files, then the JSON files, and then the values of --set.
func (b *bake) read(ctx context.Context) (*bakeFile, error) {
	all := &bakeFile{Group: make(map[string]bakeGroup), Target: make(map[string]attributes)}
	if b.byCompose {
		return all, json.NewDecoder(b.c.In).Decode(all)
	}
	in, err := b.readFiles()
	if err != nil {
		return nil, err
	}
	if len(in.composeArgs) > 0 {
		if err := b.readCompose(ctx, in, all); err != nil {
			return nil, err
		}
	}
	for _, text := range in.texts {
		var file bakeFile
		if text, err = in.expand(text); err == nil {
			err = json.Unmarshal(text, &file)
		}
		if err != nil {
			return nil, err
		}
		all.merge(&file)
	}
	return all, all.complete(b.overrides)
}

// bakeInput has the files of a call by their kind.
type bakeInput struct {
	composeArgs []string
	stdin       []byte
	texts       [][]byte // of JSON files
	variables   map[string]struct{ Default any }
}

func (b *bake) readFiles() (*bakeInput, error) {
	paths := b.files
	if len(paths) == 0 {
		paths = slices.DeleteFunc(slices.Clone(defaultBakeFiles), func(path string) bool { _, err := os.Stat(path); return err != nil })
	}
	if len(paths) == 0 {
		return nil, errors.New("this directory has neither a Compose file nor docker-bake.json: name a file with --file")
	}
	in := &bakeInput{variables: make(map[string]struct{ Default any })}
	for _, path := range paths {
		if err := in.add(strings.TrimPrefix(path, "cwd://"), b.c.In); err != nil {
			return nil, fmt.Errorf("--file %s: %w", path, err)
		}
	}
	return in, nil
}

func (in *bakeInput) add(path string, stdin io.Reader) error {
	text, err := os.ReadFile(path)
	if path == "-" {
		text, err = io.ReadAll(stdin)
		in.stdin = text
	}
	if err != nil {
		return err
	}
	text = bytes.TrimPrefix(text, []byte("\ufeff"))
	var file struct {
		Services any
		Variable map[string]struct{ Default any }
	}
	switch err := json.Unmarshal(text, &file); {
	case filepath.Ext(path) == ".hcl":
		return errors.New("HCL is not supported: " + convertBakeFile)
	case err != nil && filepath.Ext(path) == ".json":
		return err
	case err == nil && file.Services == nil:
		in.texts = append(in.texts, text)
		maps.Copy(in.variables, file.Variable)
	case regexp.MustCompile(`(?m)^[^#\n]*\bx-bake"?:`).Match(text):
		return errors.New("ovnd does not read x-bake: move its keys into build, or into docker-bake.json")
	default:
		in.composeArgs = append(in.composeArgs, "--file", path)
	}
	return nil
}

const convertBakeFile = `convert the file to plain JSON with "bake --print" of Docker's own buildx`

// expand replaces the variables in a JSON file by their values from the environment, or by their defaults.
func (in *bakeInput) expand(text []byte) (expanded []byte, err error) {
	expanded = regexp.MustCompile(`\$?\$\{[^}]*\}`).ReplaceAllFunc(text, func(reference []byte) []byte {
		name, isReference := strings.CutPrefix(string(reference[:len(reference)-1]), "${")
		if !isReference {
			return reference
		}
		name = strings.TrimSpace(name)
		variable, isDeclared := in.variables[name]
		value, isSet := os.LookupEnv(name)
		if !isSet && variable.Default != nil {
			value = textOf(variable.Default)
		}
		if !isDeclared || strings.Contains(value, "${") {
			err = fmt.Errorf("%s is not a declared variable with a plain value, and expressions are not supported: %s", reference, convertBakeFile)
		}
		quoted, _ := json.Marshal(value) // it is a string
		return quoted[1 : len(quoted)-1]
	})
	return expanded, err
}

// readCompose lets Compose translate its files.
func (b *bake) readCompose(ctx context.Context, in *bakeInput, to *bakeFile) error {
	if _, err := lifecycle.Client(ctx, b.c); err != nil {
		return err
	}
	host, _ := b.c.APIHost() // the client was made from it
	var warnings strings.Builder
	cmd := exec.CommandContext(ctx, tokenarg.OwnProgram(), slices.Concat([]string{"compose", "--profile", "*"}, in.composeArgs, []string{"build", "--print"})...)
	cmd.Args[0], cmd.Stdin, cmd.Stderr = "docker", bytes.NewReader(in.stdin), &warnings
	cmd.Env = append(os.Environ(), client.EnvOverrideHost+"="+host, "DOCKER_BUILDKIT=1")
	text, err := cmd.Output()
	for line := range strings.Lines(warnings.String()) {
		if !strings.Contains(line, "No services to build") { // Compose says so after each --print
			fmt.Fprint(b.c.Err, line)
		}
	}
	if err == nil && len(text) > 0 { // otherwise no service has a build
		err = json.Unmarshal(text, to)
	}
	if err != nil {
		return fmt.Errorf("cannot read the Compose files: %w", err)
	}
	return nil
}
