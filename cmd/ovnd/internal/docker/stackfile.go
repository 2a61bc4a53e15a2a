package docker

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/docker/cli/cli/compose/loader"
	"github.com/docker/cli/cli/compose/schema"
	"github.com/docker/cli/cli/compose/template"
	composetypes "github.com/docker/cli/cli/compose/types"
	"github.com/docker/cli/opts"
	"github.com/spf13/cobra"
	"go.yaml.in/yaml/v3"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// stackFiles are the parsed files of --compose-file.
type stackFiles []composetypes.ConfigFile

// checkStackFiles parses a command's stack files, and warns of what Docker's command would misread
// silently.
func (d *dockerCLI) checkStackFiles(cmd *cobra.Command) (files stackFiles, err error) {
	paths, err := cmd.Flags().GetStringSlice("compose-file")
	if err != nil || len(paths) == 0 {
		return nil, err
	}
	skip, _ := cmd.Flags().GetBool("skip-interpolation") // only `stack config` has it
	dir := filepath.Dir(paths[0])
	for _, path := range paths {
		data, err := d.readStackFile(path)
		if err != nil {
			return nil, err
		}
		if path == "-" {
			path = "standard input"
		}
		content, err := loader.ParseYAML(data)
		if err != nil {
			return nil, explainYAML(path, cli.DecodeText(data), err)
		}
		files = append(files, composetypes.ConfigFile{Filename: path, Config: content})
		for _, warning := range lintStackFile(path, data, !skip, filepath.Join(dir, ".env")) {
			fmt.Fprintln(d.c.Err, "WARNING:", warning)
		}
	}
	for _, path := range files.envFiles(dir) {
		if err := checkEnvFile(d.c.Err, path); err != nil {
			return nil, err
		}
	}
	return files, nil
}

// readStackFile reads a file, or standard input for "-".
func (d *dockerCLI) readStackFile(path string) ([]byte, error) {
	from := io.Reader(d.in)
	if path != "-" {
		f, err := os.Open(path)
		if err != nil {
			return nil, err
		}
		defer f.Close()
		from = f
	}
	data, err := io.ReadAll(io.LimitReader(from, cli.MaxCheckedFile+1))
	if len(data) > cli.MaxCheckedFile {
		return nil, fmt.Errorf("%s: a stack file has at most %d MiB: is it the right file?", path, cli.MaxCheckedFile>>20)
	}
	return data, err
}

// yamlError matches the errors of the YAML parser, with their line if they have one.
var yamlError = regexp.MustCompile(`(?s)^(?:yaml: )?(?:unmarshal errors:\s+)?(?:line (\d+): )?(.*)$`)

// explainYAML adds the file to a parser's error, and names the common causes.
func explainYAML(path, text string, err error) error {
	found := yamlError.FindStringSubmatch(err.Error())
	line, _ := strconv.Atoi(found[1]) // 0: none
	if err := cli.PasteError(path, text, line); err != nil {
		return err
	}
	message := found[2]
	lines := strings.Split(text, "\n")
	tabbed := slices.IndexFunc(lines, func(l string) bool { return strings.HasPrefix(strings.TrimLeft(l, " "), "\t") })
	switch {
	case tabbed >= 0 && (strings.Contains(message, "tab character") || tabbed+1 == line):
		line, message = tabbed+1, "this line is indented with a tab: YAML needs spaces"
	case strings.Contains(message, "UTF-8"), strings.Contains(message, "control characters"):
		message += ": save the file as UTF-8 text"
	}
	if line == 0 {
		return fmt.Errorf("%s: %s", path, message)
	}
	return fmt.Errorf("%s:%d: %s", path, line, message)
}

// lintStackFile returns warnings about a stack file. dotEnv is the file from which Compose would
// take variables.
func lintStackFile(path string, data []byte, interpolated bool, dotEnv string) (warnings []string) {
	var first, second yaml.Node
	documents := yaml.NewDecoder(bytes.NewReader(data))
	if documents.Decode(&first) != nil {
		return nil
	}
	if documents.Decode(&second) == nil && len(second.Content) > 0 && second.Content[0].Kind != yaml.ScalarNode {
		warnings = append(warnings, fmt.Sprintf(`%s:%d: all behind "---" is ignored: make it a file of its own, with another --compose-file`, path, second.Line))
	}
	if !interpolated {
		return warnings
	}
	inDotEnv, seen := variablesOf(dotEnv), make(map[string]bool)
	eachVariable(&first, func(line int, name string, hasDefault bool) {
		if _, set := os.LookupEnv(name); set || seen[name] || hasDefault && !inDotEnv[name] {
			return
		}
		seen[name] = true
		remedy := `, and becomes an empty string: set it, or write "$$" for a dollar sign`
		if inDotEnv[name] {
			remedy = fmt.Sprintf(`: %s has it, but is not read. Export its variables first, as with "set -a; . %s; set +a"`, dotEnv, shellPath(dotEnv))
		}
		warnings = append(warnings, fmt.Sprintf("%s:%d: variable %s is not set%s", path, line, name, remedy))
	})
	return warnings
}

// shellPath returns a path for the shell's ".", which searches PATH for a name without a slash.
func shellPath(path string) string {
	if strings.Contains(path, "/") {
		return path
	}
	return "./" + path
}

// variable matches "$$", and the variables of Docker's stack files with their name and modifier.
var variable = regexp.MustCompile(`\$(?:\$|\{?([_a-zA-Z]\w*)(:?[-?][^}]*)?)`)

// eachVariable calls f for each variable in the values of a YAML node. An error for an unset
// variable, as in ${NAME:?}, counts as a default.
func eachVariable(n *yaml.Node, f func(line int, name string, hasDefault bool)) {
	if n.Kind == yaml.ScalarNode {
		for _, found := range variable.FindAllStringSubmatch(n.Value, -1) {
			if found[1] != "" {
				f(n.Line, found[1], found[2] != "")
			}
		}
	}
	for i, child := range n.Content {
		if n.Kind != yaml.MappingNode || i%2 == 1 { // keys have no variables
			eachVariable(child, f)
		}
	}
}

// variablesOf returns the names that one of Compose's env files sets.
func variablesOf(path string) map[string]bool {
	names := make(map[string]bool)
	data, _ := cli.PeekFile(path) // mostly there is none
	for line := range strings.Lines(cli.DecodeText(data)) {
		if name, _, ok := strings.Cut(line, "="); ok {
			names[strings.TrimPrefix(strings.TrimSpace(name), "export ")] = true
		}
	}
	return names
}

// envFiles returns the files of the services' env_file, each once. Relative paths begin in dir.
func (files stackFiles) envFiles(dir string) []string {
	paths := make(map[string]bool)
	for _, file := range files {
		services, _ := file.Config["services"].(map[string]any)
		for _, service := range services {
			keys, _ := service.(map[string]any)
			list := keys["env_file"]
			if one, ok := list.(string); ok {
				list = []any{one}
			}
			for _, path := range references(list) {
				path, _ = template.Substitute(path, os.LookupEnv) // Docker's command reports an error
				if !filepath.IsAbs(path) {
					path = filepath.Join(dir, path)
				}
				paths[path] = true
			}
		}
	}
	return slices.Sorted(maps.Keys(paths))
}

// blame returns explained, the explanation of a command's error err. If there are several files
// and one alone causes err, it adds its name.
func (files stackFiles) blame(err, explained error) error {
	if err == nil || len(files) < 2 {
		return explained
	}
	details := composetypes.ConfigDetails{
		Version: schema.Version(files[0].Config), WorkingDir: filepath.Dir(files[0].Filename), Environment: opts.ConvertKVStringsToMap(os.Environ()),
	}
	for i, file := range files {
		details.ConfigFiles = files[i : i+1]
		_, own := loader.Load(details)
		if _, forbidden := errors.AsType[*loader.ForbiddenPropertiesError](own); forbidden || own != nil && own.Error() == err.Error() {
			return fmt.Errorf("%s: %w", file.Filename, explained)
		}
	}
	return explained
}
