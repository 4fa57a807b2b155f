const BYTES = "application/octet-stream";
const SHOWN_MAX = 1 << 20;

// Swagger UI offers only a file upload for application/octet-stream. This lets users type a key's value.
const typedValues = () => ({
  afterLoad() {
    const isUpload = this.fn.isFileUploadIntended;
    this.fn.isFileUploadIntended = (schema, type) => schema?.get?.("format") !== "byte" && isUpload(schema, type);
  },
});

// Swagger UI offers application/octet-stream only as a download. This shows such a value if it is text.
async function decodeText(response) {
  if (response.headers["content-type"] === BYTES && response.text.size <= SHOWN_MAX) {
    const text = await response.text.text();
    if (!/[\0-\x08\x0e-\x1f\ufffd]/.test(text)) Object.assign(response, { text, data: text });
  }
  return response;
}

const shownValues = () => ({
  wrapComponents: {
    responseBody: (Body, system) => (props) => {
      const isText = props.contentType === BYTES && typeof props.content === "string";
      return system.React.createElement(Body, isText ? { ...props, contentType: "text/plain" } : props);
    },
  },
});

// Says what a starting node waits for, until it is ready.
async function showReadiness(banner) {
  const problem = await fetch("/readyz").then((it) => (it.status === 503 ? it.json() : null)).catch(() => null);
  if (!problem) return banner.remove();
  banner.textContent = problem.detail;
  document.body.prepend(banner);
  setTimeout(showReadiness, 2000, banner);
}

// A typed value is stored as text.
function labelText(request) {
  if (typeof request.body === "string" && request.headers["Content-Type"] === BYTES) {
    request.headers["Content-Type"] = "text/plain; charset=utf-8";
  }
  return request;
}

window.onload = () => {
  showReadiness(Object.assign(document.createElement("p"), { id: "not-ready", role: "status" }));
  window.ui = SwaggerUIBundle({
    dom_id: "#swagger-ui",
    urls: [
      { name: "API for applications", url: "/v1/openapi-app.json" },
      { name: "All routes", url: "/openapi.json" },
    ],
    "urls.primaryName": new URLSearchParams(location.search).get("urls.primaryName"),
    deepLinking: true,
    defaultModelsExpandDepth: 0,
    requestInterceptor: labelText,
    responseInterceptor: decodeText,
    validatorUrl: "none",
    layout: "StandaloneLayout",
    presets: [SwaggerUIBundle.presets.apis, SwaggerUIStandalonePreset],
    plugins: [SwaggerUIBundle.plugins.DownloadUrl, typedValues, shownValues],
  });
};
