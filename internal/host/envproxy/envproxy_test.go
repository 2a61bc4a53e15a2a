package envproxy

import (
	"net/url"
	"slices"
	"testing"
)

func TestSet(t *testing.T) {
	for _, name := range Variables {
		t.Setenv(name, "")
	}
	t.Cleanup(func() { former.Store(nil) })
	t.Setenv("https_proxy", "me:secret@office:3128")
	if got := Current(); got != "office:3128" {
		t.Errorf("Current = %q", got)
	}
	if err := Set("", "", ""); err != nil {
		t.Fatal(err)
	}
	if proxy, _ := ForURL(&url.URL{Scheme: "https", Host: "registry.example"}); proxy != nil || Current() != "" {
		t.Errorf("pulls still use %v", proxy)
	}
	if proxy, _ := ForManager("manager.example:2377"); proxy == nil || proxy.Host != "office:3128" {
		t.Errorf("a manager that only the old proxy reaches has the proxy %v", proxy)
	}
	if err := Set("http://branch:8080", "", "manager.example"); err != nil {
		t.Fatal(err)
	}
	if proxy, _ := ForManager("manager.example:2377"); proxy != nil {
		t.Errorf("a manager in NO_PROXY has the proxy %v", proxy)
	}
	env := Replace([]string{"HOME=/home/me", "https_proxy=office:3128"})
	if slices.Sort(env); !slices.Equal(env, []string{"HOME=/home/me", "HTTPS_PROXY=http://branch:8080", "NO_PROXY=manager.example"}) {
		t.Errorf("a restarted node has %q", env)
	}
}
