/* With Preact and uPlot, MIT licence: internal/node/admin/web/lib/LICENSES */
import{a,b,c,d,e,f,g}from"./chunk-QZQEAJGY.js";import"./chunk-LBZ3NOP4.js";export{d as ChangeButton,c as Changes,g as ConnectorButtons,e as SettingField,b as findDescription,f as requestOf,a as useDescriptions};
