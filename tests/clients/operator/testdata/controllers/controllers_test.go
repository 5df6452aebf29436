// What BINNACLE_CONTROLLERS adds to envtest. The command of docs/guides/test-an-operator.md runs it, and sets the variable.
package controllers

import (
	"context"
	"testing"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/wait"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/envtest"
)

func TestWorkloadsRunAndAreCollectedAndNamespacesGo(t *testing.T) {
	must := func(what string, err error) {
		t.Helper()
		if err != nil {
			t.Fatalf("%s: %v", what, err)
		}
	}
	eventually := func(what string, holds func() bool) {
		t.Helper()
		check := func(context.Context) (bool, error) { return holds(), nil }
		must(what, wait.PollUntilContextTimeout(t.Context(), 20*time.Millisecond, 2*time.Minute, true, check))
	}
	environment := &envtest.Environment{}
	config, err := environment.Start()
	must("start", err)
	defer func() { must("stop", environment.Stop()) }()
	k8s, err := client.New(config, client.Options{})
	must("client", err)

	ctx, labels := t.Context(), map[string]string{"app": "web"}
	namespace := &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: "shop"}}
	must("create the namespace", k8s.Create(ctx, namespace))
	deployment := &appsv1.Deployment{
		ObjectMeta: metav1.ObjectMeta{Namespace: "shop", Name: "web"},
		Spec: appsv1.DeploymentSpec{
			Selector: &metav1.LabelSelector{MatchLabels: labels},
			Template: corev1.PodTemplateSpec{
				ObjectMeta: metav1.ObjectMeta{Labels: labels},
				Spec:       corev1.PodSpec{Containers: []corev1.Container{{Name: "web", Image: "web"}}},
			},
		},
	}
	must("create the deployment", k8s.Create(ctx, deployment))
	eventually("its pod is ready", func() bool {
		return k8s.Get(ctx, client.ObjectKeyFromObject(deployment), deployment) == nil && deployment.Status.ReadyReplicas == 1
	})
	must("delete the deployment", k8s.Delete(ctx, deployment))
	eventually("its pod is collected", func() bool {
		pods := &corev1.PodList{}
		return k8s.List(ctx, pods) == nil && len(pods.Items) == 0
	})
	must("delete the namespace", k8s.Delete(ctx, namespace))
	eventually("the namespace is gone", func() bool {
		return apierrors.IsNotFound(k8s.Get(ctx, client.ObjectKeyFromObject(namespace), namespace))
	})
}
