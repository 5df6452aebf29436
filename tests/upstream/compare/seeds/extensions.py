"""Webhooks, admission policies and APIServices."""

from compare.area import Area
from compare.seeds.common import CERTIFICATE, FULL_REF, MATCH, OBSERVED, D, b64

area = Area()
seed, example, cases = area.seed, area.example, area.cases


def extensions() -> None:
    group = "admissionregistration.k8s.io/v1"
    rule = D(
        apiGroups=["absent.example"],
        apiVersions=["v1"],
        resources=["things"],
        operations=["CREATE"],
        scope="Namespaced",
    )
    service = D(FULL_REF, path="/hook", port=443)
    conditions = [D(name="c", expression="object.metadata.name != 'x'")]
    hook = D(
        name="a.hook.example",
        clientConfig=D(service=service, caBundle=b64(CERTIFICATE)),
        rules=[rule],
        failurePolicy="Ignore",
        matchPolicy="Exact",
        namespaceSelector=MATCH,
        objectSelector=MATCH,
        sideEffects="None",
        timeoutSeconds=5,
        admissionReviewVersions=["v1"],
        matchConditions=conditions,
    )
    seed("validating", f"{group} ValidatingWebhookConfiguration", D(webhooks=[hook]))
    seed(
        "mutating",
        f"{group} MutatingWebhookConfiguration",
        D(webhooks=[D(hook, clientConfig=D(url="https://hook.invalid/a"), reinvocationPolicy="IfNeeded")]),
    )
    match = D(
        resourceRules=[D(rule, resourceNames=["n"])],
        excludeResourceRules=[rule],
        matchPolicy="Exact",
        namespaceSelector=MATCH,
        objectSelector=MATCH,
    )
    common = D(
        paramKind=D(apiVersion="v1", kind="ConfigMap"),
        matchConstraints=match,
        failurePolicy="Ignore",
        matchConditions=conditions,
        variables=[D(name="v", expression="1 + 1")],
    )
    seed(
        "policy",
        f"{group} ValidatingAdmissionPolicy",
        D(
            spec=D(
                common,
                validations=[D(expression="variables.v == 2", message="m", messageExpression="'m'", reason="Invalid")],
                auditAnnotations=[D(key="k", valueExpression="'v'")],
            )
        ),
        status=D(
            status=D(
                conditions=[OBSERVED],
                typeChecking=D(expressionWarnings=[D(fieldRef="spec.validations[0]", warning="w")]),
            )
        ),
    )
    binding = D(policyName="absent", paramRef=D(FULL_REF, parameterNotFoundAction="Deny"), matchResources=match)
    seed(
        "policy-binding",
        f"{group} ValidatingAdmissionPolicyBinding",
        D(spec=D(binding, validationActions=["Deny", "Audit"])),
    )
    seed(
        "mutation",
        f"{group} MutatingAdmissionPolicy",
        D(
            spec=D(
                common,
                reinvocationPolicy="Never",
                mutations=[
                    D(
                        patchType="ApplyConfiguration",
                        applyConfiguration=D(expression="Object{spec: Object.spec{a: 1}}"),
                    ),
                    D(patchType="JSONPatch", jsonPatch=D(expression="[JSONPatch{op: 'add', path: '/a', value: 1}]")),
                ],
            )
        ),
    )
    seed("mutation-binding", f"{group} MutatingAdmissionPolicyBinding", D(spec=binding))
    seed(
        "apiservice",
        "apiregistration.k8s.io/v1 APIService",
        D(
            metadata=D(name="v1.absent.example"),
            spec=D(
                group="absent.example",
                version="v1",
                groupPriorityMinimum=100,
                versionPriority=10,
                insecureSkipTLSVerify=True,
                service=D(FULL_REF, port=443),
            ),
        ),
    )


extensions()
