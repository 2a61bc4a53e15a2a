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

	"github.com/ovnd/ovnd/cmd/ovnd/internal/background"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/tokenarg"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/text/tokentext"
)

// The options of `up` come from the command line, the environment, the configuration
// file and the node's last start, in this order of precedence. The flags define them: a
// new flag is also an option of the file and the environment, without further code.

// notOptions are the flags of `up` that concern one call only, or set another flag.
var notOptions = []string{"join", "join-token-file", "restore", "unlock-key-file", "foreground", "help", "ipv6"}

// TestCacheFlag marks a node of `ovnd test`. Such a node takes only TestOptions from the environment and the
// file: the others are meant for the user's own node, and would make it listen or join elsewhere.
const TestCacheFlag = "test-cache"

// TestOptions are the options that also apply to the nodes of `ovnd test`.
var TestOptions = []string{"registry-mirror", "insecure-registry", "images", "tun", "shared-pids", "host-loopback", "no-ipv6", "default-addr-pool", "default-addr-pool-mask-length", "log-level"}

// nodeOptions are the options that only the `up` of a node has. A program that can only be a guest skips them in
// the environment and the file, which it may share with the full program.
var nodeOptions = []string{
	"advertise-addr", "availability", "data-path-addr", "data-path-port", "default-addr-pool", "default-addr-pool-mask-length",
	"flow-retention", FounderFlag, "host-loopback", "image-dir", "images", "insecure-registry", "label", "listen-addr", "metrics", "no-flow-log",
	"no-ipv6", "no-port-mapping", "no-relay", "no-remote-access", "node-generic-resource", "publish-addr", "registry-mirror",
	"seal", "shared-pids", "tun", "workers",
}

// skippedOptions returns placeholders for the nodeOptions that flags lacks.
func skippedOptions(flags *pflag.FlagSet) []*pflag.Flag {
	skipped := pflag.NewFlagSet("", pflag.ContinueOnError)
	for _, name := range nodeOptions {
		if flags.Lookup(name) == nil {
			skipped.StringArray(name, nil, "")
		}
	}
	return options(skipped)
}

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
	if u.Flags.Changed(TestCacheFlag) && !slices.Contains(TestOptions, f.Name) {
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

// rememberedOptions are stored in the state directory for the node's next start. The node
// itself stores its name, labels and addresses; a guest's name is stored here too, for a program that has no node.
var rememberedOptions = []string{
	"dns", "flow-retention", "host-loopback", "image-dir", "insecure-registry", "metrics", "no-flow-log", "no-ipv6", "no-port-mapping",
	"no-relay", "no-remote-access", "proxy", "proxy-network", "publish-addr", "registry-mirror", "seal", "shared-pids", "workers",
}

// recall returns the remembered options of the node's last start. A node must not start without them: it could
// send clear text, or open its ports to others.
func (u *Call) recall(from statedir.Paths) (background.Options, error) {
	values, err := background.LoadOptions(from)
	if err != nil && !statedir.IsNode(from.StateDir) {
		return values, nil // the file is the user's, and the start refuses its directory
	}
	if u.Flags.Changed("proxy") {
		delete(values, "proxy-network") // it was for the other proxy
	}
	if errors.Is(err, fs.ErrPermission) { // the start reports another user's directory, or avoids it
		fmt.Fprintf(u.CLI.Err, "WARNING: the options of the last start cannot be read: %v\n", err)
		return values, nil
	}
	return values, err
}

// RestoreMark is an entry among the remembered options that names a backup, from its restore until the node's start.
const RestoreMark = "restore"

// RememberFirst stores the options of the command line before a start creates a membership. After a crash the node would
// otherwise return to its swarm without them, and might open ports or send clear text. The caller calls undo if the
// start fails, so that a wrong option does not fail the next start too.
func (u *Call) RememberFirst() (undo func()) {
	isMember := func() bool { return statedir.HasSwarmState(u.Paths.SwarmDir()) }
	ephemeral, _ := u.Flags.GetBool("ephemeral") // Remember reports an error
	if _, running := u.Paths.Running(); running || ephemeral || isMember() || HasGuest(u.Paths) || u.Paths.Prepare() != nil {
		return func() {} // the start reports what is wrong
	}
	former, err := background.LoadOptions(u.Paths)
	if err != nil {
		return func() {}
	}
	_ = u.remember(u.Given, false) // the start needs the disk too, and tries again
	return func() {
		// A guest joins before it opens its ports, so its membership does not show that the options work.
		if _, running := u.Paths.Running(); running || isMember() {
			return
		}
		if err := former.Save(u.Paths); err != nil {
			u.Log.Warn("the options of this failed start are remembered", "error", err)
		}
	}
}

// Remember stores those of the named options that are remembered, for a node or guest that has started.
func (u *Call) Remember(names []string) error { return u.remember(names, true) }

func (u *Call) remember(names []string, hasStarted bool) error {
	if ephemeral, err := u.Flags.GetBool("ephemeral"); err != nil || ephemeral {
		return err
	}
	values, err := u.recall(u.Paths)
	if err != nil {
		return err
	}
	changed := hasStarted && values[RestoreMark] != nil
	if changed {
		delete(values, RestoreMark)
	}
	for _, name := range names {
		isGuestName := name == "hostname" && (HasGuest(u.Paths) || guest.IsToken(u.Token) || values[name] != nil)
		if !slices.Contains(rememberedOptions, name) && !isGuestName {
			continue
		}
		changed = true
		f := u.Flags.Lookup(name)
		values[name] = []string{f.Value.String()}
		if list, ok := f.Value.(pflag.SliceValue); ok {
			values[name] = list.GetSlice()
		}
	}
	if !changed {
		return nil
	}
	return values.Save(u.Paths)
}
