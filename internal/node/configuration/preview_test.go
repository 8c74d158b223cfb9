package configuration

import (
	"fmt"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/access/users"
)

func TestDiffNamesUsers(t *testing.T) {
	withUser := func(name string) Content {
		c := Content{}.Clone()
		c.SetFile(UsersKey, NewFile("users", fmt.Sprintf("%s:%s\n", name, users.HashSecret([]byte("sesame")))))
		return c
	}
	if changes := withUser("anna").Diff(withUser("ben")); len(changes) != 1 || strings.Join(changes[0].Lines, ", ") != "- anna, + ben" {
		t.Errorf("the changes are %v", changes)
	}
}
