package stack

import (
	"fmt"
	"strings"
	"testing"

	"github.com/docker/cli/cli/compose/convert"
)

// storedFiles reads a list of NAME/STACK/VERSION-OF, in the order of their last deployments.
func storedFiles(text string) (files []storedFile) {
	for i, entry := range strings.Fields(text) {
		fields := strings.Split(entry+"//", "/")
		f := storedFile{ID: fields[0]}
		f.Name, f.Version.Index = fields[0], uint64(i)
		f.Labels = map[string]string{convert.LabelNamespace: fields[1], labelVersionOf: fields[2]}
		files = append(files, f)
	}
	return files
}

func TestExternalVersion(t *testing.T) {
	long := strings.Repeat("x", maxFileName)
	for _, c := range []struct {
		what, name, stored, want string
		warns                    bool
	}{
		{"made by hand", "pw", "pw", "pw", false},
		{"rotated twice", "pw", "pw/db pw-v2/db/pw pw-v3/db/pw", "pw-v3", false},
		{"back to the first content", "pw", "pw-v2/db/pw pw/db", "pw", false},
		{"back to the second content", "pw", "pw/db pw-v3/db/pw pw-v2/db/pw", "pw-v2", false},
		{"the first version is removed", "pw", "pw-v9/db/pw pw-v10/db/pw", "pw-v10", false},
		{"a version by its own name", "pw-v2", "pw-v2/db/pw pw-v3/db/pw", "pw-v2", false},
		{"a shortened name", long, long[3:] + "-v2/db/" + long, long[3:] + "-v2", false},
		{"only the name of a version", "pw", "pw/db pw-v2/db", "pw", false},
		{"only the label of a version", "pw", "pw/db root-v2/db/pw", "pw", false},
		{"a version that no stack has made", "pw", "pw-v2//pw", "does not have it", false},
		{"another stack has the same name", "pw", "pw/db pw-v2/db/pw pw-v3/test/pw", "pw-v2", true},
		{"a stack has the name of one made by hand", "pw", "pw pw-v2/test/pw", "pw", true},
		{"made by hand after a stack's removal", "pw", "pw-v2/db/pw pw", "pw", false},
		{"no owner", "pw", "pw-v2/db/pw pw-v3/test/pw", `"name: pw-v3" or "name: pw-v2"`, false},
	} {
		v := versions{kind: "secret", all: storedFiles(c.stored)}
		f, err := v.find(c.name)
		if f.Name != c.want && (err == nil || !strings.Contains(c.want, " ") || !strings.Contains(fmt.Sprint(err), c.want)) {
			t.Errorf("%s: got %q, %v; want %s", c.what, f.Name, err, c.want)
		}
		if warnings := v.warnPassedOver(c.name); (warnings != nil) != c.warns {
			t.Errorf("%s: warnings %q", c.what, warnings)
		}
	}
}
