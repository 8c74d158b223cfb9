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
	if changes := withUser("anna").Diff(withUser("ben")); len(changes) != 1 || !strings.Contains(changes[0].New, "adds ben; removes anna") {
		t.Errorf("the changes are %v", changes)
	}
}
