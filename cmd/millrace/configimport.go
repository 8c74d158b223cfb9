package main

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/config/emqx"
	"github.com/millrace-mq/millrace/internal/config/imported"
	mosquittoconf "github.com/millrace-mq/millrace/internal/config/mosquitto"
	"github.com/millrace-mq/millrace/internal/platform/textfile"
)

func configImportCommand() *cobra.Command {
	var deployment emqx.Deployment
	c := &cobra.Command{
		Use:   "import FILE",
		Short: "Migrate a Mosquitto or EMQX configuration",
		Long: `Convert a mosquitto.conf or emqx.conf to a Millrace configuration, or an EMQX acl.conf to
ACL rules for access.rules. The result is written to standard output.

Options that are not converted are reported with their file and line, on standard error and
at the top of the result. The command fails and writes nothing if an option is unknown, or
if leaving it out would weaken access control or lose messages.

Mosquitto password files, ACL files and dynamic-security.json are validated and used without
conversion. The result for EMQX or mosquitto-go-auth is a draft that you must review.

For EMQX, the command also reads the EMQX_* variables of its own environment.`,
		Example: `  millrace config import /etc/mosquitto/mosquitto.conf > millrace.yaml
  millrace config check -c millrace.yaml
  millrace config import /etc/emqx/emqx.conf > millrace.yaml
  millrace config import /etc/emqx/acl.conf > rules.yaml`,
		Args: argRange(1, 1),
		RunE: func(c *cobra.Command, files []string) error {
			deployment.Env = os.Environ()
			deployment.SecurityProfile = cmp.Or(deployment.SecurityProfile, os.Getenv("EMQX_SECURITY_PROFILE"))
			if !slices.Contains([]string{"", emqx.Legacy, emqx.Hardened}, deployment.SecurityProfile) {
				return fmt.Errorf("invalid --security-profile %s: must be legacy or hardened", deployment.SecurityProfile)
			}
			text, err := textfile.Read(files[0])
			if err != nil {
				return err
			}
			var r *imported.Result
			switch {
			case emqx.IsACL(string(text)):
				return importRules(c, string(text), files[0], deployment)
			case emqx.IsConf(string(text), files[0]):
				r, err = emqx.Conf(string(text), files[0], deployment)
				if err == nil {
					r.Note(files[0], "review", imported.DraftNote, "EMQX")
				}
			default:
				r, err = mosquittoconf.Convert(files[0])
				if err == nil {
					err = checkMosquittoFiles(r)
				}
			}
			if err != nil {
				return err
			}
			if h := &r.Config.History; h.Enabled {
				r.Note(files[0], "message history", "%s", describeHistory(h))
			}
			for _, note := range r.Notes {
				fmt.Fprintln(c.ErrOrStderr(), note)
			}
			_, err = fmt.Fprint(c.OutOrStdout(), r.YAML())
			return err
		},
	}
	c.Flags().StringVar(&deployment.SecurityProfile, "security-profile", "", "for EMQX 6, the `profile` of its security settings: legacy or hardened (env: EMQX_SECURITY_PROFILE)")
	c.Flags().BoolVar(&deployment.ValidTenantNames, "valid-tenant-names", false, "for EMQX, confirm that each value of a mountpoint's placeholder is a valid tenant name")
	return c
}

// checkMosquittoFiles validates the password file and the ACL file of an imported configuration. It
// returns an error if a node would reject a file, or would grant more access than Mosquitto does.
// If a file cannot be read, checkMosquittoFiles only adds a note to r. Skipping the check is safe
// because a node refuses to start without the file.
func checkMosquittoFiles(r *imported.Result) error {
	var problems []error
	read := func(file, setting string) (text []byte, ok bool) {
		if file == "" {
			return nil, false
		}
		text, err := textfile.Read(file)
		if e, failed := errors.AsType[*fs.PathError](err); failed {
			r.Note(file, setting, "the file could not be read (%v), so it was not checked. The node will not start unless it can read this file", e.Err)
		}
		return text, err == nil
	}
	files := &r.Config.Access
	if text, ok := read(files.Rules, "access.rules"); ok {
		_, err := access.ParseRules(text, files.Rules)
		problems = append(problems, err)
	}
	if text, ok := read(files.Users, "access.users"); ok {
		byName, err := users.Parse(string(text), files.Users)
		problems = append(problems, err)
		for _, name := range slices.Sorted(maps.Keys(byName)) {
			if byName[name].Superuser && (files.Rules != "" || files.PostgreSQL.ACLQuery != "" || files.Authorization.HTTP.URL != "") {
				problems = append(problems, fmt.Errorf("%s: user %s would bypass the ACL file because the user's line ends in \"superuser\". Mosquitto ignores that word, but Millrace grants the user full access. Remove the word from the line", files.Users, name))
			}
		}
	}
	return errors.Join(problems...)
}

// importRules converts an EMQX acl.conf to ACL rules and prints them.
func importRules(c *cobra.Command, text, name string, deployment emqx.Deployment) error {
	rules, open, err := emqx.Rules(text, name, deployment)
	if err != nil {
		return err
	}
	if _, err := access.ParseRules([]byte(rules), "rules.yaml"); err != nil {
		return fmt.Errorf("the ACL rules converted from %s are invalid: %w", name, err)
	}
	if open {
		note := name + ": Millrace denies operations that match no rule. If your EMQX uses no_match = allow and has no HTTP or PostgreSQL source, add `- allow: all` as the last rule"
		fmt.Fprintln(c.ErrOrStderr(), note)
		rules = "# " + note + "\n" + rules
	}
	draft := name + ": " + fmt.Sprintf(imported.DraftNote, "EMQX")
	fmt.Fprintln(c.ErrOrStderr(), draft)
	_, err = fmt.Fprint(c.OutOrStdout(), "# "+draft+"\n"+rules)
	return err
}
