package main

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/cluster/mesh"
)

// kubernetesCommand returns the hidden command that the Helm chart runs in a Job before each
// install or upgrade.
func kubernetesCommand() *cobra.Command {
	var o kubernetesSetupJob
	var account, scheme string
	c := &cobra.Command{
		Use: "kubernetes NAME", Hidden: true, Args: argRange(1, 1),
		Short: "Helm hook: create the Secrets, check an upgrade, and remove nodes before a scale-down",
		RunE: func(c *cobra.Command, args []string) error {
			ctx, stop := interruptible(c)
			defer stop()
			api, err := newInClusterAPI(account)
			if err != nil {
				return err
			}
			o.name, o.admin = args[0], adminCommand{ctx: ctx, out: c.OutOrStdout(), adminFlags: adminFlags{errs: c.ErrOrStderr()}}
			o.admin.url = fmt.Sprintf("%[1]s://%[2]s-0.%[2]s-nodes:18083", scheme, o.name)
			return o.run(api)
		},
	}
	c.Flags().StringVar(&o.secret, "secret", "", "`name` of the Secret to create if it does not exist")
	c.Flags().StringVar(&o.credentials, "credentials", "", "`name` of the Secret with a user and a metrics token, to create if it does not exist")
	c.Flags().StringSliceVar(&o.defaulted, "defaulted", nil, "Helm `values` about access that the operator has not set")
	c.Flags().StringVar(&scheme, "scheme", "http", "URL scheme of the nodes' admin API: http or https")
	c.Flags().IntVar(&o.replicas, "replicas", 0, "desired number of nodes")
	c.Flags().StringVar(&account, "account", "/var/run/secrets/kubernetes.io/serviceaccount", "`directory` with the service account credentials")
	return c
}

// kubernetesSetupJob is one run of the Job that prepares a cluster in Kubernetes.
type kubernetesSetupJob struct {
	name, secret string
	credentials  string   // name of the Secret for clients and scrapers, or "" for none
	defaulted    []string // see checkDefaults
	replicas     int
	admin        adminCommand // admin API client for node 0, which a scale-down keeps
}

func (j *kubernetesSetupJob) run(api *kubernetesAPI) error {
	var running statefulSet
	err := api.do(j.admin.ctx, http.MethodGet, "/apis/apps/v1", "statefulsets/"+j.name, nil, &running)
	if err == nil {
		err = j.checkDefaults(api, &running)
	} else if errors.Is(err, fs.ErrNotExist) { // first install: no StatefulSet yet
		err = nil
	}
	if err != nil {
		return err
	}
	secret, err := j.ensureSecret(api, j.secret, generateNodeSecret)
	if err == nil && j.credentials != "" {
		_, err = j.ensureSecret(api, j.credentials, generateCredentials)
	}
	if err != nil {
		return err
	}
	j.admin.token = string(secret["admin-token"])
	for i := running.Spec.Replicas - 1; i >= j.replicas; i-- {
		if err := j.decommission(api, fmt.Sprintf("%s-%d", j.name, i)); err != nil {
			return err
		}
	}
	return nil
}

// secretData is the content of a Secret, by key.
type secretData map[string][]byte

// ensureSecret creates a Secret if it does not exist, and returns its content.
func (j *kubernetesSetupJob) ensureSecret(api *kubernetesAPI, name string, generate func() (secretData, error)) (secretData, error) {
	var s struct {
		Metadata map[string]any `json:"metadata"`
		Data     secretData     `json:"data"`
	}
	err := api.do(j.admin.ctx, http.MethodGet, "/api/v1", "secrets/"+name, nil, &s)
	if !errors.Is(err, fs.ErrNotExist) {
		return s.Data, err
	}
	s.Metadata = map[string]any{"name": name}
	if s.Data, err = generate(); err == nil {
		err = api.do(j.admin.ctx, http.MethodPost, "/api/v1", "secrets", &s, nil)
	}
	if err != nil {
		return nil, fmt.Errorf("secret %s: %w", name, err)
	}
	fmt.Fprintf(j.admin.out, "created secret %s\n", name)
	return s.Data, nil
}

// generateNodeSecret returns an admin token and the certificates for TLS between nodes.
func generateNodeSecret() (secretData, error) {
	dir, err := os.MkdirTemp("", "millrace-")
	if err != nil {
		return nil, err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	if err := mesh.MakeCertificates(dir, time.Now()); err != nil {
		return nil, err
	}
	data := secretData{"admin-token": []byte(rand.Text())}
	for _, name := range []string{mesh.FileCA, mesh.FileCert, mesh.FileKey} {
		if data[name], err = os.ReadFile(filepath.Join(dir, name)); err != nil {
			return nil, err
		}
	}
	return data, nil
}

// generateCredentials returns a password, the password file for it, and a token for /metrics. They
// have their own Secret, so that its readers do not get the admin token.
func generateCredentials() (secretData, error) {
	password := []byte(users.GeneratePassword())
	return secretData{"password": password, "users": fmt.Appendln(nil, newFirstUser(password)), "metrics-token": []byte(rand.Text())}, nil
}

// decommission removes a node from the cluster after its replicas have moved to other nodes. It
// then deletes the node's PersistentVolumeClaim, so that a later pod with the same name starts with
// an empty disk.
func (j *kubernetesSetupJob) decommission(api *kubernetesAPI, node string) error {
	n, err := j.admin.findNode(node)
	if errors.Is(err, errNoNode) { // already removed, or never joined
		return nil
	}
	if err == nil {
		err = j.admin.removeNode(n, "")
	}
	if err != nil {
		return fmt.Errorf("failed to remove node %s: %w", node, err)
	}
	fmt.Fprintf(j.admin.out, "removed node %s; its replicas moved to other nodes\n", node)
	err = api.do(j.admin.ctx, http.MethodDelete, "/api/v1", "persistentvolumeclaims/data-"+node, nil, nil)
	if errors.Is(err, fs.ErrNotExist) { // the node has no persistent volume
		return nil
	}
	return err
}

// kubernetesAPI is a minimal Kubernetes API client for one namespace.
type kubernetesAPI struct {
	client    http.Client
	server    string
	namespace string
	token     string
}

// newInClusterAPI creates a Kubernetes API client from the pod's environment variables and its
// service account directory.
func newInClusterAPI(account string) (*kubernetesAPI, error) {
	host, port := os.Getenv("KUBERNETES_SERVICE_HOST"), os.Getenv("KUBERNETES_SERVICE_PORT")
	if host == "" {
		return nil, errors.New("KUBERNETES_SERVICE_HOST is not set; this command is meant to run in a pod created by the Helm chart")
	}
	var files [2][]byte
	for i, name := range []string{"token", "namespace"} {
		var err error
		if files[i], err = os.ReadFile(filepath.Join(account, name)); err != nil {
			return nil, err
		}
	}
	pool, err := loadCertPool("service account", filepath.Join(account, "ca.crt"))
	if err != nil {
		return nil, err
	}
	return &kubernetesAPI{
		client: http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: pool}}},
		server: "https://" + net.JoinHostPort(host, port), token: string(files[0]), namespace: string(files[1]),
	}, nil
}

// do sends a request for an object in the namespace. It returns an error that wraps fs.ErrNotExist
// if the object does not exist.
func (k *kubernetesAPI) do(ctx context.Context, method, group, object string, in, out any) error {
	body, err := jsonBody(in)
	if err != nil {
		return err
	}
	r, err := http.NewRequestWithContext(ctx, method, fmt.Sprintf("%s%s/namespaces/%s/%s", k.server, group, k.namespace, object), body)
	if err != nil {
		return err
	}
	r.Header.Set("Authorization", "Bearer "+k.token)
	r.Header.Set("Content-Type", "application/json")
	answer, err := k.client.Do(r)
	if err != nil {
		return err
	}
	defer func() { _ = answer.Body.Close() }()
	switch {
	case answer.StatusCode == http.StatusNotFound:
		return fmt.Errorf("%s: %w", object, fs.ErrNotExist)
	case answer.StatusCode/100 != 2:
		var why struct{ Message string }
		_ = json.NewDecoder(answer.Body).Decode(&why) // best effort; the status is enough
		return fmt.Errorf("%s %s: %s: %s", method, object, answer.Status, why.Message)
	case out == nil:
		return nil
	}
	return json.NewDecoder(answer.Body).Decode(out)
}
