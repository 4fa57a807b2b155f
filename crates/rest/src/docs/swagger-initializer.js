// Swagger UI offers only a file upload for application/octet-stream. This lets users type a key's value.
const typedValues = () => ({
  afterLoad() {
    const isUpload = this.fn.isFileUploadIntended;
    this.fn.isFileUploadIntended = (schema, type) => schema?.get?.("format") !== "byte" && isUpload(schema, type);
  },
});

// A typed value is stored as text, because Swagger UI would show any other only as a download.
function labelText(request) {
  if (typeof request.body === "string" && request.headers["Content-Type"] === "application/octet-stream") {
    request.headers["Content-Type"] = "text/plain; charset=utf-8";
  }
  return request;
}

window.onload = () => {
  window.ui = SwaggerUIBundle({
    dom_id: "#swagger-ui",
    urls: [
      { name: "API for applications", url: "/v1/openapi-app.json" },
      { name: "Whole API, with cluster and Raft routes", url: "/openapi.json" },
    ],
    deepLinking: true,
    defaultModelsExpandDepth: 0,
    requestInterceptor: labelText,
    validatorUrl: "none",
    layout: "StandaloneLayout",
    presets: [SwaggerUIBundle.presets.apis, SwaggerUIStandalonePreset],
    plugins: [SwaggerUIBundle.plugins.DownloadUrl, typedValues],
  });
};
