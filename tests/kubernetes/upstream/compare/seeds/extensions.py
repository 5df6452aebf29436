"""Webhooks, admission policies and APIServices."""

from compare.area import Area
from compare.seeds.common import CERTIFICATE, FULL_REF, MATCH, OBSERVED, D, b64, each
from compare.servers import Setup
from compare.session import Session
from compare.values import MISSING

# With this plugin, our server writes the status of each policy a moment later, as upstream's controller manager does.
area = Area(Setup({"disable-admission-plugins": "ServiceAccount,TaintNodesByCondition,ValidatingAdmissionPolicy"}))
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


def extension_cases() -> None:
    hook = "webhooks[0]"
    conditions = [D(name=f"c{number}", expression="true") for number in range(65)]
    for label in ("validating", "mutating"):
        cases(
            label,
            "create",
            {f"{hook}.{field}": "" for field in ("failurePolicy", "matchPolicy", "sideEffects", "rules[0].scope")},
            *each(f"{hook}.rules[0].resources", ["a/*", "a/b", "*/c", "d/c"], ["*/*", "a"], ["*", "a"], ["a", "*"]),
            {f"{hook}.rules[0].{field}": ["*", "CREATE"] for field in ("operations", "apiGroups", "apiVersions")},
            {f"{hook}.matchConditions": conditions},
        )
    cases("validating", "create", *each(f"{hook}.clientConfig.service.path", "//", "/a//b", "a"))
    urls = [
        "https://u:p@hook.invalid?q#f",
        "HTTPS://hook.invalid",
        "https://hook.invalid:x",
        "https://a b",
        "https:a",
        ":",
    ]
    cases("mutating", "create", *each(f"{hook}.clientConfig.url", *urls), {f"{hook}.reinvocationPolicy": ""})
    for label in ("validating", "mutating", "policy", "policy-binding", "mutation", "mutation-binding"):
        cases(label, "create", {"metadata.name": "a.static.k8s.io", "metadata.finalizers": ["plain"]})
    annotation = "spec.auditAnnotations"
    cases(
        "policy",
        "create",
        *each("spec.paramKind.apiVersion", "a/", "/", "/v1", "A/V", "a/b/c"),
        {annotation: [D(key=f"k{number}", valueExpression="'v'") for number in range(21)]},
        {annotation: [], "spec.validations": []},
        {f"{annotation}[0].valueExpression": "'" + "v" * 5120 + "'"},
        {"metadata.name": ""},
        {"spec.validations[0]": D(expression=" ", message=" ", messageExpression=" ", reason="")},
        {"spec.validations[0].message": "a\nb", "spec.failurePolicy": "", "spec.matchConstraints.matchPolicy": ""},
    )
    references = ["a[", "a[x]", "a['k'][1:2].b", "a[?(@.b", "'a", "a\nb", "!", "-", "a}!", "a b!"]
    cases("policy", "status", *each("status.typeChecking.expressionWarnings[0].fieldRef", *references))
    cases("policy-binding", "create", {"spec.paramRef.selector": {}}, {"spec.validationActions": ["Deny", "Warn"]})
    for label, field in (("mutation", "matchConstraints"), ("mutation-binding", "matchResources")):
        cases(label, "create", *each(f"spec.{field}.resourceRules[0].operations", ["*"], ["CONNECT"], ["DELETE"]))
    cases(
        "mutation",
        "create",
        {"spec.mutations[0].patchType": "JSONPatch", "spec.mutations[1].patchType": "ApplyConfiguration"},
    )
    cases(
        "apiservice",
        "create",
        {"spec.service": MISSING, "spec.caBundle": "eA=="},
        {"spec.group": "", "spec.version": "v2"},
        {"metadata.name": "a/b"},
        {"metadata.finalizers": ["plain"]},
    )


@area.script
def api_service_status(session: Session) -> None:
    url = session.create(area.seeds["apiservice"].body)
    session.read(url, settle=True)
    session.try_write("PUT", f"{url}/status", {"status.conditions[0].status": "Perhaps"})


extension_cases()
