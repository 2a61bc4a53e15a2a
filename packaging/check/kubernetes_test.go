package check

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"
	"k8s.io/pod-security-admission/api"
	"k8s.io/pod-security-admission/policy"
	"sigs.k8s.io/yaml"
)

// kinds are the types of objects in the examples for Kubernetes.
var kinds = map[string]func() any{
	"v1/Namespace":                  func() any { return new(corev1.Namespace) },
	"v1/Service":                    func() any { return new(corev1.Service) },
	"policy/v1/PodDisruptionBudget": func() any { return new(policyv1.PodDisruptionBudget) },
	"apps/v1/StatefulSet":           func() any { return new(appsv1.StatefulSet) },
	"apps/v1/Deployment":            func() any { return new(appsv1.Deployment) },
}

// Every field exists in its type, with a value of the right type, and every pod passes Pod Security "restricted".
func TestKubernetes(t *testing.T) {
	files, err := filepath.Glob("../kubernetes/*.yaml")
	if err != nil || len(files) == 0 {
		t.Fatal(files, err)
	}
	for _, file := range files {
		b, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for doc := range bytes.SplitSeq(b, []byte("\n---\n")) {
			var head struct{ APIVersion, Kind string }
			if err := yaml.Unmarshal(doc, &head); err != nil {
				t.Fatalf("%s: %v", file, err)
			}
			object, known := kinds[head.APIVersion+"/"+head.Kind]
			if !known {
				t.Fatalf("%s: %+v is none that this test knows", file, head)
			}
			parsed := object()
			if err := yaml.UnmarshalStrict(doc, parsed); err != nil {
				t.Errorf("%s: %s: %v", file, head.Kind, err)
			}
			if forbidden := restricted(t, parsed); forbidden != "" {
				t.Errorf("%s: %s: %s", file, head.Kind, forbidden)
			}
		}
	}
}

// restricted returns what Pod Security "restricted" forbids in the pods of an object.
func restricted(t *testing.T, object any) string {
	var pod *corev1.PodTemplateSpec
	switch o := object.(type) {
	case *appsv1.StatefulSet:
		pod = &o.Spec.Template
	case *appsv1.Deployment:
		pod = &o.Spec.Template
	default:
		return ""
	}
	evaluator, err := policy.NewEvaluator(policy.DefaultChecks(), nil)
	if err != nil {
		t.Fatal(err)
	}
	level := api.LevelVersion{Level: api.LevelRestricted, Version: api.LatestVersion()}
	result := policy.AggregateCheckResults(evaluator.EvaluatePod(level, &pod.ObjectMeta, &pod.Spec))
	return result.ForbiddenDetail()
}

// This test refuses what the API refuses.
func TestKubernetesStrict(t *testing.T) {
	onHost := new(appsv1.Deployment)
	onHost.Spec.Template.Spec.HostNetwork = true
	if restricted(t, onHost) == "" {
		t.Error("hostNetwork passes")
	}
	for _, doc := range []string{
		"apiVersion: apps/v1\nkind: Deployment\nspec: {replica: 3}", "apiVersion: apps/v1\nkind: Deployment\nspec: {replicas: three}",
	} {
		if yaml.UnmarshalStrict([]byte(doc), new(appsv1.Deployment)) == nil {
			t.Errorf("taken: %s", doc)
		}
	}
}
