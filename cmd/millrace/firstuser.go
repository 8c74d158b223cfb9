package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/access/users"
)

// firstUser is the name of the user that the Helm chart and the Compose file generate.
const firstUser = "millrace-client"

// newFirstUser returns that user, for a generated password.
func newFirstUser(password []byte) *users.User {
	return &users.User{Name: firstUser, Hash: users.HashSecret(password)}
}

// firstUserCommand returns the hidden command that the Compose file runs before the nodes start.
func firstUserCommand() *cobra.Command {
	var printsPassword bool
	c := &cobra.Command{
		Use: "first-user DIRECTORY", Hidden: true, Args: argRange(1, 1),
		Short: "Compose service: create a password file with one user, unless it exists",
		RunE: func(c *cobra.Command, args []string) error {
			passwordPath := filepath.Join(args[0], "password")
			if err := ensureFirstUser(filepath.Join(args[0], "users"), passwordPath); err != nil {
				return err
			}
			if !printsPassword {
				fmt.Fprintf(c.OutOrStdout(), "Clients log in as %s. To print the password, run: docker compose run --rm first-user --print\n", firstUser)
				return nil
			}
			password, err := os.ReadFile(passwordPath)
			if err == nil {
				fmt.Fprintf(c.OutOrStdout(), "%s\n", password)
			}
			return err
		},
	}
	c.Flags().BoolVar(&printsPassword, "print", false, "print the user's password")
	return c
}

// ensureFirstUser generates the user unless the password file exists. It creates that file last and
// atomically, so the next run repeats an interrupted one.
func ensureFirstUser(usersPath, passwordPath string) error {
	if _, err := os.Stat(usersPath); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	password := []byte(users.GeneratePassword())
	if err := os.WriteFile(passwordPath, password, 0o600); err != nil {
		return err
	}
	return users.Edit(usersPath, func(f *users.File) error { return f.Set(newFirstUser(password)) })
}
