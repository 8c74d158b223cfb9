/* Preact, uPlot: MIT, see admin/web/lib/LICENSES */
import{x as o}from"./chunk-E5W3QXRU.js";var r=["viewer","operator","admin"];function y(){let{data:e}=o("me");return t=>e!==void 0&&r.indexOf(e.role)>=r.indexOf(t)}export{y as a};
