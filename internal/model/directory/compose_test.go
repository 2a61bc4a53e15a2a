package directory

import (
	"strings"
	"testing"
)

func TestComposeServiceOf(t *testing.T) {
	for _, tt := range []struct{ project, service, want string }{
		{"shop", "db", "shop_db"},
		{"my_shop", "db.v2", "my_shop_db.v2"},
		{"shop", "", ""},
		{"shop", "a b", ""}, // other nodes would refuse the endpoint's record
		{"shop", "a/b", ""},
		{"shop", strings.Repeat("a", 300), ""},
	} {
		labels := map[string]string{"com.docker.compose.project": tt.project, "com.docker.compose.service": tt.service}
		if s := ComposeServiceOf(labels); s.IsValid() {
			t.Errorf("the labels of an image give %+v", s)
		}
		labels["com.docker.compose.oneoff"] = "False"
		s := ComposeServiceOf(labels)
		if at := ComposeServiceAt(&Endpoint{TaskAliases: []string{"db", s.Alias()}}); s.Name() != tt.want || at != s {
			t.Errorf("%+v: %+v, and %+v at its endpoint", tt, s, at)
		}
	}
}
