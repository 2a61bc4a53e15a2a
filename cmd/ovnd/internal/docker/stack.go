package docker

import (
	"fmt"
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strings"

	composetypes "github.com/docker/cli/cli/compose/types"
	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// adoptStack checks stack files before Docker's commands read them, and explains their errors.
func (d *dockerCLI) adoptStack(stack *cobra.Command) {
	for _, name := range []string{"config", "deploy"} {
		cmd := cli.Find(stack, name)
		run := cmd.RunE
		cmd.RunE = func(cmd *cobra.Command, args []string) error {
			files, err := d.checkStackFiles(cmd)
			if err == nil && name == "deploy" {
				err = checkReferences(files)
			}
			if err != nil {
				return err
			}
			done, err := d.translateFiles(cmd, files)
			if err != nil {
				return err
			}
			defer done()
			err = run(cmd, args)
			return files.blame(err, explainStackFile(err))
		}
	}
	before(cli.Find(stack, "deploy"), func(cmd *cobra.Command, _ []string) error {
		if cmd.Flags().Changed("detach") {
			return nil
		}
		return cmd.Flags().Set("detach", "true") // the default; without it Docker prints plans for another one
	})
}

// checkReferences returns an error if a service uses a network, secret or config that the
// stack files do not define. Docker's command notices it after it has created the
// networks, and leaves them behind.
func checkReferences(files stackFiles) error {
	defined := map[string]bool{"networks default": true}
	for _, file := range files {
		for _, section := range sharedSections {
			for _, name := range references(file.Config[section]) {
				defined[section+" "+name] = true
			}
		}
	}
	for _, file := range files {
		services, _ := file.Config["services"].(map[string]any)
		for _, name := range slices.Sorted(maps.Keys(services)) {
			if err := checkService(name, services[name], defined); err != nil {
				return err
			}
		}
	}
	return nil
}

// sharedSections are the sections of a stack file whose entries services name.
var sharedSections = []string{"networks", "secrets", "configs"}

// checkService returns an error if a service uses something that is not defined.
func checkService(name string, service any, defined map[string]bool) error {
	keys, _ := service.(map[string]any)
	for _, section := range sharedSections {
		for _, used := range references(keys[section]) {
			if !defined[section+" "+used] && !strings.Contains(used, "$") { // variables are not replaced yet
				return fmt.Errorf("service %s: undefined %s %q: add it to %q of the stack file", name, strings.TrimSuffix(section, "s"), used, section+":")
			}
		}
	}
	return nil
}

// references returns the names in a section of a stack file: the keys of a map, or the
// entries of a list, which are names or have one as their source.
func references(section any) (names []string) {
	switch s := section.(type) {
	case map[string]any:
		return slices.Sorted(maps.Keys(s))
	case []any:
		for _, entry := range s {
			if long, ok := entry.(map[string]any); ok {
				entry = long["source"]
			}
			if name, ok := entry.(string); ok {
				names = append(names, name)
			}
		}
	}
	return names
}

// unknownKey is Docker's message for a key that stack files do not have.
var unknownKey = regexp.MustCompile(`^(\S+) Additional property (\S+) is not allowed$`)

// explainStackFile rewords err if it is about an unknown key in a stack file.
func explainStackFile(err error) error {
	if err == nil {
		return nil
	}
	found := unknownKey.FindStringSubmatch(err.Error())
	if found == nil {
		return err
	}
	where, key := strings.Replace(found[1], "(root)", "stack file", 1), found[2]
	return fmt.Errorf("%s: there is no key %q%s", where, key, cli.Suggest(key, "", stackKeys()))
}

// stackKeys returns the keys of stack files, sorted.
func stackKeys() []string {
	keys, seen := make(map[string]bool), make(map[reflect.Type]bool)
	var add func(t reflect.Type)
	add = func(t reflect.Type) {
		switch {
		case seen[t]:
			return
		case t.Kind() == reflect.Map, t.Kind() == reflect.Pointer, t.Kind() == reflect.Slice:
			add(t.Elem())
		case t.Kind() == reflect.Struct:
			seen[t] = true
			for f := range t.Fields() {
				if key, _, _ := strings.Cut(f.Tag.Get("json"), ","); key != "" && key != "-" {
					keys[key] = true
				}
				add(f.Type)
			}
		}
	}
	add(reflect.TypeFor[composetypes.Config]())
	return slices.Sorted(maps.Keys(keys))
}
