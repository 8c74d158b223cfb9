package main

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"go.yaml.in/yaml/v4"
)

// statefulSet holds the fields of the running release's StatefulSet that the Job uses.
type statefulSet struct {
	Spec struct {
		Replicas int
		Template struct {
			Spec struct {
				Containers []struct{ Env []containerVariable }
			}
		}
	}
}

type containerVariable struct{ Name, Value string }

func (s *statefulSet) hasPublicMetrics() bool {
	for _, c := range s.Spec.Template.Spec.Containers {
		if slices.Contains(c.Env, containerVariable{"MILLRACE_ADMIN__PUBLIC_METRICS", "true"}) {
			return true
		}
	}
	return false
}

// generatedUsersPath is where the chart mounts the password file with the generated user.
const generatedUsersPath = "/etc/millrace-credentials/users"

// checkDefaults returns an error if the default of a Helm value in j.defaulted would lock out
// clients or a scraper of the running release. The templates cannot check that, because Argo CD
// renders them without access to the cluster.
func (j *kubernetesSetupJob) checkDefaults(api *kubernetesAPI, running *statefulSet) error {
	if len(j.defaulted) == 0 {
		return nil
	}
	var configMap struct{ Data map[string]string }
	var file struct {
		Access struct{ Anonymous, Users string }
	}
	if err := api.do(j.admin.ctx, http.MethodGet, "/api/v1", "configmaps/"+j.name, nil, &configMap); err != nil {
		return err
	}
	if err := yaml.Unmarshal([]byte(configMap.Data["millrace.yaml"]), &file); err != nil {
		return fmt.Errorf("configmaps/%s: %w", j.name, err)
	}
	var choices []string
	for _, c := range []struct {
		value     string
		isChanged bool
		advice    string
	}{
		{"config.access.anonymous", file.Access.Anonymous == "true", "it accepts anonymous clients; set true to keep them, or false to refuse them"},
		{"generateUser", file.Access.Users != generatedUsersPath, "it has no generated user; set false to keep that, or true to add one"},
		{"publicMetrics", running.hasPublicMetrics(), "it serves /metrics without a token; set true to keep that, or false to require one"},
	} {
		if c.isChanged && slices.Contains(j.defaulted, c.value) {
			choices = append(choices, "  "+c.value+": "+c.advice)
		}
	}
	if len(choices) == 0 {
		return nil
	}
	return errors.New("the chart's defaults could lock out clients or the scraper of the running release, so nothing was changed. Set these Helm values, and upgrade again:\n" +
		strings.Join(choices, "\n") + "\nSee \"Helm chart\" under \"Upgrade from a development build\" in CHANGELOG.md")
}
