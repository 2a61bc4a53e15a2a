package startup

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"syscall"

	"github.com/pelletier/go-toml/v2"
	"github.com/spf13/pflag"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/tokenarg"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/text/tokentext"
)

// The options of `up` come from the command line, the environment, the configuration
// file and the node's last start, in this order of precedence. [Flags.Add] and [NodeFlags.Add] declare them.

// notOptions are the flags of `up` that concern one call only, or set another flag.
var notOptions = []string{"join", "join-token-file", "restore", "unlock-key-file", "foreground", "help", "ipv6"}

// TestCacheFlag marks a node of `ovnd test`: see [ForTests].
const TestCacheFlag = "test-cache"

// maxConfigFile limits the configuration file, in bytes.
const maxConfigFile = 1 << 20

// options returns the flags that are options, in the order of the help text.
func options(flags *pflag.FlagSet) (list []*pflag.Flag) {
	flags.VisitAll(func(f *pflag.Flag) {
		global := f.Name == "host" || f.Name == "state-dir"
		if !global && !f.Hidden && !slices.Contains(notOptions, f.Name) {
			list = append(list, f)
		}
	})
	return list
}

// Sources maps the name of an option that is not on the command line to the
// source of its value.
type Sources map[string]string

// setOption gives an option the values of a source other than the command line.
func (u *Call) setOption(f *pflag.Flag, source string, values ...string) error {
	if u.Flags.Changed(TestCacheFlag) && !ForTests.Has(f) && f.Name != "log-level" { // that flag is global
		return nil
	}
	for _, v := range values {
		if tokentext.Contains(v) {
			return fmt.Errorf("%s: this is a token: give it with --join, --join-token-file or %s", source, tokenarg.Env)
		}
		if err := u.Flags.Set(f.Name, v); err != nil {
			if want := plainValue(f); want != "" {
				return fmt.Errorf("%s: %q: %s", source, v, want)
			}
			return fmt.Errorf("%s: %q is not a valid value: %w", source, v, errors.Unwrap(err))
		}
	}
	f.Changed, u.Sources[f.Name] = true, source // also for an empty list
	return nil
}

// readOptions sets the flags that are not on the command line from the environment and the configuration file.
func (u *Call) readOptions() error {
	list := options(u.Flags)
	for _, f := range list {
		if v := os.Getenv(model.VariableOf(f.Name)); v != "" && !f.Changed {
			if err := u.setOption(f, model.VariableOf(f.Name), v); err != nil {
				return err
			}
		}
	}
	skipped := skippedOptions(u.Flags)
	file, err := readConfigFile(ConfigFile(), slices.Concat(list, skipped))
	if err != nil {
		return err
	}
	for _, f := range skipped {
		if os.Getenv(model.VariableOf(f.Name)) != "" || file.values[f.Name] != nil {
			u.skipped = append(u.skipped, f.Name)
		}
	}
	for _, f := range list {
		if values := file.values[f.Name]; values != nil && !f.Changed {
			if err := u.setOption(f, file.source(f.Name), values...); err != nil {
				return err
			}
		}
	}
	return nil
}

// recallOptions sets the remaining flags from the last start in the state directory.
func (u *Call) recallOptions() error {
	last, err := u.recall(u.Paths)
	if err == nil && statedir.IsJobDir(u.Paths.StateDir) {
		last, err = u.withSharedOptions(last)
	}
	if err != nil {
		return err
	}
	for _, f := range options(u.Flags) {
		if values := last[f.Name]; values != nil && !f.Changed {
			if err := u.setOption(f, "--"+f.Name+" of the last start", values...); err != nil {
				return err
			}
		}
	}
	return nil
}

// Configured returns the value that the environment or the configuration file has for an option of `up`, and its
// source. Both are empty if there is none.
func Configured(upFlags *pflag.FlagSet, option string) (source, value string) {
	if value := os.Getenv(model.VariableOf(option)); value != "" {
		return model.VariableOf(option), value
	}
	file, err := readConfigFile(ConfigFile(), options(upFlags))
	if err != nil || len(file.values[option]) == 0 { // the next start reports the error
		return "", ""
	}
	return file.source(option), file.values[option][0]
}

// Explain makes an error name the source of a value, instead of the flag with which the
// error begins.
func (s Sources) Explain(err error) error {
	if err == nil {
		return nil
	}
	flag, rest, _ := strings.Cut(err.Error(), ":")
	if source := s[strings.TrimPrefix(flag, "--")]; source != "" && strings.HasPrefix(flag, "--") {
		return errors.New(source + ":" + rest)
	}
	return err
}

// ConfigFile returns the path of the configuration file, or "" if this user has no home directory.
func ConfigFile() string {
	dir, _ := ConfigDirs()
	if dir == "" {
		return ""
	}
	return filepath.Join(dir, "config.toml")
}

// ConfigDirs returns ovnd's directory for configuration, and the user's that contains it (XDG Base Directory
// Specification). Both are empty if this user has no home directory.
func ConfigDirs() (own, configHome string) {
	configHome = os.Getenv("XDG_CONFIG_HOME")
	if !filepath.IsAbs(configHome) {
		home, err := os.UserHomeDir()
		if err != nil {
			return "", ""
		}
		configHome = filepath.Join(home, ".config")
	}
	return filepath.Join(configHome, "ovnd"), configHome
}

// A configuration is the parsed configuration file.
type configuration struct {
	path, text string
	values     map[string][]string // by option
}

// source returns the file and line of an option, for messages.
func (c *configuration) source(option string) string {
	key := regexp.MustCompile(`(?m)^[ \t]*["']?` + regexp.QuoteMeta(option) + `["']?[ \t]*=`)
	at := key.FindStringIndex(c.text)
	if at == nil {
		return c.path + ": " + option
	}
	return fmt.Sprintf("%s:%d: %s", c.path, 1+strings.Count(c.text[:at[0]], "\n"), option)
}

// readConfigFile reads the file at path. It returns an empty configuration if there is
// none.
func readConfigFile(path string, list []*pflag.Flag) (*configuration, error) {
	c := &configuration{path: path, values: make(map[string][]string)}
	// A home directory that this user may not enter belongs to another user, for example
	// in a container that runs as root with the image's HOME.
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.ENOTDIR) {
		return c, nil
	}
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	text, err := io.ReadAll(io.LimitReader(file, maxConfigFile+1))
	if err != nil {
		return nil, err
	}
	if len(text) > maxConfigFile {
		return nil, fmt.Errorf("%s has more than %d bytes", path, maxConfigFile)
	}
	c.text = cli.DecodeText(text)
	into := reflect.New(configType(list))
	dec := toml.NewDecoder(strings.NewReader(c.text)).DisallowUnknownFields()
	if err := dec.Decode(into.Interface()); err != nil {
		return nil, c.explain(err, list)
	}
	for i, f := range list {
		if v := into.Elem().Field(i); !v.IsNil() {
			if c.values[f.Name], err = flagValues(f, v.Interface()); err != nil {
				return nil, fmt.Errorf("%s: %w", c.source(f.Name), err)
			}
		}
	}
	return c, nil
}

// configType returns a struct type with a field for each option, so that the decoder finds unknown ones. The field is
// nil if the file lacks the option.
func configType(list []*pflag.Flag) reflect.Type {
	fields := make([]reflect.StructField, 0, len(list))
	for i, f := range list {
		fields = append(fields, reflect.StructField{
			Name: fmt.Sprintf("Option%d", i), Type: reflect.TypeFor[any](), Tag: reflect.StructTag(fmt.Sprintf("toml:%q", f.Name)),
		})
	}
	return reflect.StructOf(fields)
}

// flagValues returns a decoded option as texts for its flag. As on the command line, quotes around a number make
// no difference, and one value is a list too.
func flagValues(f *pflag.Flag, decoded any) ([]string, error) {
	list, isList := decoded.([]any)
	if !isList {
		list = []any{decoded}
	} else if !takesList(f) {
		return nil, errors.New("want one value, not a list")
	}
	texts := make([]string, 0, len(list))
	for _, v := range list {
		switch v.(type) {
		case string, int64, bool:
			texts = append(texts, fmt.Sprint(v))
		default: // 1.10 would become 1.1
			return nil, errors.New(cmp.Or(plainValue(f), "want text in quotes"))
		}
	}
	return texts, nil
}

func takesList(f *pflag.Flag) bool {
	return slices.Contains([]string{"stringSlice", "stringArray", "list"}, f.Value.Type())
}

// explain adds file and line to a decoding error. For an unknown option it suggests a
// similar one.
func (c *configuration) explain(err error, list []*pflag.Flag) error {
	if missing, ok := errors.AsType[*toml.StrictMissingError](err); ok {
		names := make([]string, 0, len(list))
		for _, f := range list {
			names = append(names, f.Name)
		}
		first := &missing.Errors[0]
		line, _ := first.Position()
		key := strings.Join(first.Key(), ".")
		return fmt.Errorf("%s:%d: there is no option %q%s", c.path, line, key, cli.Suggest(key, "", names))
	}
	if wrong, ok := errors.AsType[*toml.DecodeError](err); ok {
		line, _ := wrong.Position()
		if err := cli.PasteError(c.path, c.text, line); err != nil {
			return err
		}
		message := strings.TrimPrefix(wrong.Error(), "toml: ")
		if want := c.wantedValue(line, message, list); want != "" {
			message = want
		}
		return fmt.Errorf("%s:%d: %s", c.path, line, message)
	}
	return fmt.Errorf("%s: %w", c.path, err)
}

// wantedValue returns which value the option in a line needs, or "" if the decoder's
// message is not about the value's type.
func (c *configuration) wantedValue(line int, message string, list []*pflag.Flag) string {
	about := func(part string) bool { return strings.Contains(message, part) }
	if !slices.ContainsFunc([]string{"at start of value", "expected newline"}, about) {
		return ""
	}
	name, _, _ := strings.Cut(strings.Split(c.text, "\n")[line-1], "=")
	name = strings.Trim(name, " \t\"'")
	i := slices.IndexFunc(list, func(f *pflag.Flag) bool { return f.Name == name })
	if i < 0 {
		return "want text in quotes" // in a list of several lines
	}
	if want := plainValue(list[i]); want != "" {
		return name + ": " + want
	}
	if takesList(list[i]) {
		return fmt.Sprintf(`%s: want a list: %[1]s = ["...", "..."]`, name)
	}
	return fmt.Sprintf(`%s: want text in quotes: %[1]s = "..."`, name)
}

// plainValue returns which value an option needs that is a number or a truth value, or
// "" for text and lists.
func plainValue(f *pflag.Flag) string {
	switch f.Value.Type() {
	case "bool":
		return "want true or false"
	case "uint16":
		return "want a number from 0 to 65535"
	case "uint32":
		return "want a number"
	}
	return ""
}
