package stack

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/docker/cli/cli/compose/convert"
)

// external returns the version of a name that its owner has deployed last. The owner is the stack of the file that has
// the name itself, or else the only stack with versions of it. So a stack that merely uses the same name passes its
// content to no other one.
func (v *versions) external(name string) (storedFile, error) {
	list := v.versionsOf(name)
	if len(list) == 0 {
		return storedFile{}, fmt.Errorf(`%s %s is external, but the swarm does not have it: create it with "ovnd %[1]s create", or give it a file`, v.kind, name)
	}
	if i := slices.IndexFunc(list, func(f storedFile) bool { return f.Name == name }); i >= 0 {
		if list[i].stack() == "" {
			return list[i], nil
		}
		return list[slices.IndexFunc(list, list[i].sharesStack)], nil
	}
	last := list[0]
	if i := slices.IndexFunc(list, func(f storedFile) bool { return !last.sharesStack(f) }); i >= 0 {
		return storedFile{}, fmt.Errorf(`%s %s is external, but the stacks %s and %s both have a version of it: choose one with "name: %s" or "name: %s"`,
			v.kind, name, last.stack(), list[i].stack(), last.Name, list[i].Name)
	}
	return last, nil
}

// versionsOf returns the file with a name and the versions that stacks have made of it, the last deployed one first.
// Names and times of creation do not show that order, because a stack may return to an earlier content. But each
// deployment creates or updates its version (see adopt), which gives it the swarm's next index.
func (v *versions) versionsOf(name string) []storedFile {
	list := slices.DeleteFunc(slices.Clone(v.all), func(f storedFile) bool {
		// A label alone is not enough: any file may have it.
		isLater := f.isVersionOf(name) && f.Name == versionName(name, f.number()) && f.stack() != ""
		return f.Name != name && !isLater
	})
	slices.SortFunc(list, func(a, b storedFile) int { return cmp.Compare(b.Version.Index, a.Version.Index) })
	return list
}

// warnPassedOver returns a warning if a stack other than the owner has deployed an external name since.
func (v *versions) warnPassedOver(name string) []string {
	used, err := v.external(name)
	if _, isOwn := v.current[name]; isOwn || err != nil {
		return nil
	}
	last := v.versionsOf(name)[0]
	if last.ID == used.ID {
		return nil
	}
	return []string{fmt.Sprintf(`external %s %s does not belong to stack %s, so its version %s is not used: to use it, write "name: %[4]s"`,
		v.kind, name, last.stack(), last.Name)}
}

// externalWarnings returns the warnings about the external secrets and configs of the stack's services.
func (d *deployment) externalWarnings() (warnings []string) {
	for _, r := range d.services {
		for _, ref := range r.Spec.TaskTemplate.ContainerSpec.Secrets {
			warnings = append(warnings, d.secrets.warnPassedOver(ref.SecretName)...)
		}
		for _, ref := range r.Spec.TaskTemplate.ContainerSpec.Configs {
			warnings = append(warnings, d.configs.warnPassedOver(ref.ConfigName)...)
		}
	}
	slices.Sort(warnings)
	return slices.Compact(warnings)
}

// stack returns the name of the stack that has deployed f, or "".
func (f storedFile) stack() string { return f.Labels[convert.LabelNamespace] }

func (f storedFile) sharesStack(other storedFile) bool { return f.stack() == other.stack() }
