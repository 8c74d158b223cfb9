package config

import (
	"strings"
	"testing"
)

func TestEmptyVariableCannotDisableAccessControl(t *testing.T) {
	_, err := Load(Source{Env: []string{"MILLRACE_ACCESS__RULES="}})
	if err == nil || !strings.Contains(err.Error(), "the variable is empty") {
		t.Errorf("got %v", err)
	}
}
